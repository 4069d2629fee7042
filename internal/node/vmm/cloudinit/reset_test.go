package cloudinit

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestOnlyACopyGetsANewMachineID(t *testing.T) {
	root := t.TempDir()
	// boot creates the VM's directory as cloud-init does, runs the script below root, and returns the machine ID.
	boot := func(id types.VMID) string {
		t.Helper()
		script := "mkdir -p var/lib/cloud/instances/" + string(id) + " etc; [ -f etc/machine-id ] || echo original > etc/machine-id\n" +
			strings.ReplaceAll(resetScript(id), " /", " ./") + "cat etc/machine-id"
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = root
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return strings.TrimSpace(string(out))
	}
	source, first, second := types.NewVMID(), types.NewVMID(), types.NewVMID()
	if got := boot(source); got != "original" {
		t.Errorf("the source has the machine ID %q; want it unchanged", got)
	}
	if err := os.Truncate(filepath.Join(root, "etc/machine-id"), 0); err != nil || boot(source) == "" {
		t.Errorf("an empty machine ID was not replaced: %v", err)
	}
	replaced := boot(first)
	if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(replaced) {
		t.Errorf("the copy has the machine ID %q; want a new one", replaced)
	}
	if got := boot(first); got != replaced {
		t.Errorf("a reboot changed the machine ID from %q to %q", replaced, got)
	}
	if boot(second) == replaced {
		t.Error("two copies have the same machine ID")
	}
	if left, err := os.ReadDir(filepath.Join(root, "var/lib/cloud/instances")); err != nil || len(left) != 1 || left[0].Name() != string(second) {
		t.Errorf("cloud-init has the state of %v, %v; want only %s", left, err, second)
	}
}

// Another platform does not run our boot hook. Its cloud-init runs the per-instance scripts on the disk.
func TestExportedDiskGetsANewMachineID(t *testing.T) {
	boot := func(root, id, script string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", `mkdir -p var/lib/cloud/instances/$0 etc; ln -sfn instances/$0 var/lib/cloud/instance
			[ -f etc/machine-id ] || echo original > etc/machine-id
			`+script+`for s in var/lib/cloud/scripts/per-instance/*; do if [ -x "$s" ]; then sh -e "$s"; fi; done; cat etc/machine-id`, id)
		cmd.Dir = root
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return strings.TrimSpace(string(out))
	}
	source, seen := types.NewVMID(), map[string]bool{}
	hook := strings.NewReplacer(" /var", " ./var", " /etc", " ./etc", " /run", " ./run").Replace(resetScript(source))
	for range 2 {
		root := t.TempDir()
		if got := boot(root, string(source), hook); got != "original" {
			t.Errorf("the source has the machine ID %q; want it unchanged", got)
		}
		got := boot(root, "iid-local01", "")
		if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(got) || seen[got] {
			t.Errorf("the copy has the machine ID %q; want a new one", got)
		}
		seen[got] = true
		if _, err := os.Stat(filepath.Join(root, "var/lib/cloud/instances", string(source))); err == nil {
			t.Error("the copy has the source's cloud-init state")
		}
	}
}
