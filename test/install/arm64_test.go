//go:build emulated

package install_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestSandboxOnArm64 runs the arm64 binary in a VM that has only that binary and a shell. The VM runs testdata/arm64.
func TestSandboxOnArm64(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.NewOf(t, "arm64", "veth", "tun", "nf_tables", "nft_chain_nat", "nft_masq", "nft_ct", "nft_limit", "nft_connlimit", "nft_reject_inet", "nft_fib_inet", "nf_conntrack",
		"nf_conntrack_netlink")
	m.Paced = true
	root := m.File("root")
	for _, dir := range []string{"dev", "proc", "sys", "run", "etc", "bin", "tmp", "var/lib", "opt/base/bin", "opt/base/etc"} {
		emulator.MakeDir(t, filepath.Join(root, dir))
	}
	tarball := packageFile(t, "*-linux-arm64.tar.gz")
	emulator.Output(t, root, "tar", "--extract", "--gzip", "--file="+tarball, "--strip-components=1", "--directory=bin")
	busybox := filepath.Join(emulator.Package(t, "arm64", "busybox-static"), "bin", "busybox")
	for _, bin := range []string{filepath.Join(root, "bin"), filepath.Join(root, "opt", "base", "bin")} {
		emulator.Output(t, bin, "cp", busybox, ".")
		for name := range strings.FieldsSeq("sh echo cat id ls sleep uname ip tail") {
			emulator.Output(t, bin, "ln", "-s", "busybox", name)
		}
	}
	for name, content := range map[string]string{
		"opt/base/etc/passwd": "root:x:0:0::/root:/bin/sh\nuser:x:1000:1000::/home/user:/bin/sh\n",
		"suite":               "cloister /bin/sh /proof\n",
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	emulator.Output(t, ".", "cp", "testdata/arm64", filepath.Join(root, "proof"))
	m.MakeDisk(t, root, "8G")
	check(t, m, m.Boot(t, vmTimeout))
}

// TestPointerAuthOnArm64 runs testdata/pauth on CPUs with and without pointer authentication.
func TestPointerAuthOnArm64(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.NewOf(t, "arm64")
	root := m.File("root")
	for _, dir := range []string{"dev", "proc", "sys", "run", "tmp"} {
		emulator.MakeDir(t, filepath.Join(root, dir))
	}
	emulator.Output(t, ".", "env", "GOARCH=arm64", "go", "build", "-o", root, "./testdata/pauth")
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte("pauth /pauth\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, m.PointerAuth = range []bool{true, false} {
		m.MakeDisk(t, root, "64M")
		ended := m.Boot(t, vmTimeout)
		got, err := os.ReadFile(m.File("results"))
		want := fmt.Sprintf("plain=%t without=true unavoidable=false err=<nil>", !m.PointerAuth)
		if ended != nil || !strings.Contains(string(got), want) {
			t.Errorf("got %q, %v, %v; want %q", got, ended, err, want)
		}
	}
}
