package hosts_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestVMInstallsFromISO installs a system from two CDs onto a blank disk, with UEFI and a TPM, and moves the running VM. It then boots the
// disk with the compatible devices and with Secure Boot.
func TestVMInstallsFromISO(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Flags: []string{"--pool-min", "0", "--pool-max", "0"}})
	run, api := expectCLI(t, c.Server.DataDir()), c.Client()
	installer, payload := emulator.InstallerISOs(t)
	const size = " --cpus 1 --memory 384MiB --disk 64MiB"
	run(0, "This is an ISO image", "image add setup", installer)
	run(0, "", "image add payload", payload)
	run(2, "--iso setup", "vm create pc --image setup")
	run(0, "", "vm create pc --node server --iso setup --iso payload --firmware uefi --tpm"+size)
	run(0, "", "image rm payload") // the VM retains its disc
	talk(t, api, "pc", "", "installing with TPM 2")
	talk(t, api, "pc", "", emulator.EFIGreeting)
	run(6, "no guest agent", "vm wait pc")
	run(0, "", "vm move pc node1")
	run(0, "", "vm reset pc")
	talk(t, api, "pc", "", emulator.EFIGreeting)
	run(6, "vm stop pc", "vm iso pc")
	run(0, "", "vm stop --force pc")
	if out := run(0, "", "vm iso pc -o json"); strings.Contains(out, "isos") {
		t.Errorf("after ejecting: %s", out)
	}
	run(0, "", "image add saved --from-vm pc")
	run(0, `"tpm": true`, "vm create copy --image saved --off -o json"+size)

	file := filepath.Join(t.TempDir(), "pc.qcow2")
	run(0, "", "vm export pc", file)
	run(0, "needs UEFI", "image add efi", file)
	run(0, "", "vm create compatible --image efi --devices compatible"+size)
	talk(t, api, "compatible", "", "8086:10d3") // the Intel network card
	run(0, "", "vm rm compatible")
	run(0, "", "vm create secure --image efi --firmware uefi-secure"+size)
	talk(t, api, "secure", "", "Access Denied")
}
