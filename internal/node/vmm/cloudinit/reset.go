package cloudinit

import (
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// resetScript returns the part of the boot hook that separates a copied disk from its source. cloud-init has a directory for each VM that the
// disk has booted in. If there is one of another VM, the script deletes it and replaces the machine ID. journald stores logs under that ID,
// so it is restarted.
//
// The hook also stores the script on the disk, so that cloud-init runs it when an exported copy first boots on another platform.
func resetScript(id types.VMID) string {
	const reset = `for other in /var/lib/cloud/instances/vm??????????????????; do
	if [ ! -d "$other" ] || [ "${other##*/}" = "${own##*/}" ]; then continue; fi
	machine=$(tr -d - </proc/sys/kernel/random/uuid)
	for file in /etc/machine-id /var/lib/dbus/machine-id; do
		if [ -f "$file" ]; then echo "$machine" > "$file"; fi
	done
	rm -rf "$other"
	if [ -d /run/systemd/system ]; then systemctl --no-block try-restart systemd-journald; fi
done
`
	// A generalized image has an empty machine ID, which only systemd replaces.
	const fill = "if [ -f /etc/machine-id ] && [ ! -s /etc/machine-id ]; then tr -d - </proc/sys/kernel/random/uuid > /etc/machine-id; fi\n"
	return "own=" + string(id) + "\n" + fill + reset + strings.ReplaceAll(`mkdir -p SCRIPTS
cat > SCRIPTS/cloister-reset <<'END'
#!/bin/sh
own=$(readlink /var/lib/cloud/instance) || exit 0
case $own in */iid-datasource-none) exit 0 ;; esac
`+reset+`END
chmod 700 SCRIPTS/cloister-reset
`, "SCRIPTS", "/var/lib/cloud/scripts/per-instance")
}
