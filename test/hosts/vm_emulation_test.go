package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestNodeEnforcesRequireKVM restarts a node without its server. It emulates neither a VM with autostart nor a sandbox of its local API.
func TestNodeEnforcesRequireKVM(t *testing.T) {
	t.Parallel()
	flags := append(fastFailureFlags(), "--kernel-dir", emulator.Package(t, "amd64", "linux-image-cloud-amd64"))
	l := recoveryLab{harness.NewCluster(t, harness.Shape{Nodes: 1, Flags: flags}), t}
	node := l.Nodes[0]
	l.cli("image", "add", "small", smallDisk(t))
	l.cli("vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB", "--autostart")
	vm, err := l.Client().GetVM(t.Context(), "one")
	if err != nil {
		t.Fatal(err)
	}
	emulated := vm.Accel != "kvm" // a host with KVM must be unaffected
	l.Wait("the node to cache the templates", func(ctx context.Context) bool {
		_, code := node.CLI(ctx, "sandbox", "create")
		return code == 0
	})

	l.Server.Signal(syscall.SIGTERM)
	l.Server.Again("--require-kvm")
	l.Wait("the node to store the setting", func(context.Context) bool {
		_, err := os.Stat(filepath.Join(node.DataDir(), "node", "require-kvm"))
		return err == nil
	})
	l.Server.Signal(syscall.SIGTERM)
	node.Kill()
	record := filepath.Join(node.DataDir(), "node", "vms", vm.ID, "machine.json")
	text, err := os.ReadFile(record)
	if err == nil {
		err = os.WriteFile(record, regexp.MustCompile(`"boot":"[^"]+"`).ReplaceAll(text, []byte(`"boot":"earlier"`)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	node.Again()
	l.Wait("the local API's verdict", func(ctx context.Context) bool {
		out, code := node.Run(ctx, "sh", withErrors(t, []string{"--data-dir", node.DataDir(), "sandbox", "create", "--engine", "qemu"})...)
		t.Log(out)
		return emulated && strings.Contains(out, "require-kvm") || !emulated && code == 0
	})
	l.Server.Again("--require-kvm")
	l.Wait("the result of the autostart", func(ctx context.Context) bool {
		vm, _ := l.Client().GetVM(ctx, "one")
		return emulated && strings.Contains(vm.Reason, "require-kvm") || !emulated && vm.State == "running"
	})
}
