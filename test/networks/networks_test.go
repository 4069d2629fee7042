//go:build emulated

package networks_test

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// vmTimeout is the timeout for the VM, which takes a minute or two on an idle host.
const vmTimeout = 8 * time.Minute

// TestKernelWireGuard checks that Debian's kernel accepts the rules for sandbox networks, and that its WireGuard carries traffic between
// nodes.
func TestKernelWireGuard(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.New(t, "wireguard", "vxlan", "veth", "tun", "nft_chain_nat", "nft_nat", "nft_masq", "nft_ct", "nft_hash", "nft_connlimit", "nft_fib_inet",
		"nf_conntrack_netlink", "nft_reject_inet", "nft_log", "nft_limit", "nfnetlink_log")
	said := runTests(t, m, "-test.v", "guestnet", "overlay", "overlay/probe", "overlay/relay")
	if !strings.Contains(said, "tunnel link type: wireguard") {
		t.Errorf("the tunnel is not the kernel's; VM output:\n%s", said)
	}
}

// TestKernelWithoutOptionalModules runs the firewall's tests without nft_fib_inet and nft_connlimit.
func TestKernelWithoutOptionalModules(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.New(t, "veth", "tun", "nft_chain_nat", "nft_nat", "nft_masq", "nft_ct", "nft_hash", "nf_conntrack_netlink", "nft_reject_inet", "nft_log",
		"nft_limit", "nfnetlink_log")
	said := runTests(t, m, "-test.v -test.skip=ConnectionLimit", "guestnet")
	if !strings.Contains(said, "set sandbox-connections to 0") {
		t.Errorf("a node with a connection limit gave no remedy; VM output:\n%s", said)
	}
}

// runTests boots the VM with the tests of packages below internal/node, and returns their output.
func runTests(t *testing.T, m *emulator.Machine, flags string, packages ...string) string {
	t.Helper()
	root := m.File("root")
	emulator.System(t, root, "nftables")
	emulator.Output(t, root, "ln", "-s", "../sbin/nft", "bin") // the VM's PATH has only /bin
	for _, dir := range []string{"dev", "proc", "sys", "run", "etc", "tmp", "var"} {
		emulator.MakeDir(t, filepath.Join(root, dir))
	}
	var suite strings.Builder
	for _, tested := range packages {
		name := path.Base(tested)
		emulator.Output(t, harness.Root(), "go", "test", "-c", "-ldflags=-s -w", "-o", filepath.Join(root, "bin", name+".test"), "./internal/node/"+tested)
		fmt.Fprintf(&suite, "%s /bin/%s.test %s\n", name, name, flags)
	}
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte(suite.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	m.MakeDisk(t, root, "1G")
	ended := m.Boot(t, vmTimeout)
	said, err := os.ReadFile(m.File("results"))
	ok := ended == nil && err == nil && strings.Count(string(said), ": status 0\n") == strings.Count(suite.String(), "\n")
	if !ok || strings.Contains(string(said), "--- SKIP") {
		console, _ := os.ReadFile(m.File("console")) // may be missing
		t.Errorf("%v, %v; VM output:\n%s\nconsole:\n%s", ended, err, said, console)
	}
	return string(said)
}
