package cloudinit

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// resetScript returns the part of the boot hook that separates a copied disk from its source. cloud-init has a directory for each VM that the
// disk has booted in. If there is one of another VM, the script deletes it and replaces the machine ID. journald stores logs under that ID,
// so it is restarted.
func resetScript(id types.VMID) string {
	sum := sha256.Sum256([]byte("machine-id:" + id))
	return strings.NewReplacer("OWN", string(id), "MACHINE", hex.EncodeToString(sum[:16])).Replace(`for other in /var/lib/cloud/instances/vm??????????????????; do
	if [ ! -d "$other" ] || [ "${other##*/}" = OWN ]; then continue; fi
	for file in /etc/machine-id /var/lib/dbus/machine-id; do
		if [ -f "$file" ]; then echo MACHINE > "$file"; fi
	done
	rm -rf "$other"
	if [ -d /run/systemd/system ]; then systemctl --no-block try-restart systemd-journald; fi
done
`)
}
