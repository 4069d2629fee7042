//go:build emulated

package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestTutorialOnDebian13 installs the package beside a running Docker, and follows the first tutorial. See testdata/debian-host.
func TestTutorialOnDebian13(t *testing.T) {
	const page = "docs/tutorial/first-sandbox.md"
	network := serveLab(t, harness.NewLab(t)).Namespace()
	packages, err := filepath.Glob(filepath.Join(harness.Root(), "bin", "packages", "*_amd64.deb"))
	if err != nil || len(packages) != 1 {
		t.Fatalf("packages %q, %v; want one: run `make package` first", packages, err)
	}
	harness.InstallPackages(t, filepath.Join(harness.Root(), "test", "e2e"))
	m, root := emulator.NewDebian(t, "trixie", "ca-certificates", "iproute2", "xfsprogs", "libnss-myhostname", "docker.io", "docker-cli", "nodejs", "libatomic1")
	m.Network, m.Paced = network, true

	steps := readSteps(t, page)
	for name, content := range map[string]string{
		"root/tutorial":        joinSteps(t, steps, []string{"make up", "sudo install ", "python3 -m venv ", "npm install "}),
		"etc/resolv.conf":      "nameserver " + labServices + "\n",
		"etc/default/cloister": "CLOISTER_BASE_SOURCES=dir:/opt/base\nCLOISTER_POOL_MIN=0\nCLOISTER_POOL_MAX=0\nCLOISTER_PARKED_SENTRIES=0\n",
		"etc/systemd/system/reader.service": "[Unit]\nWants=docker.service\nAfter=docker.service\nSuccessAction=poweroff-immediate\nFailureAction=poweroff-immediate\n" +
			"[Service]\nType=oneshot\nUser=root\nExecStart=bash /root/debian-host\nStandardOutput=file:/dev/ttyS1\nStandardError=file:/dev/ttyS0\n",
		"etc/systemd/system/default.target":       "[Unit]\nRequires=basic.target\nWants=reader.service\n",
		"etc/systemd/system.conf.d/emulated.conf": "[Manager]\nDefaultTimeoutStartSec=infinity\n",
	} {
		emulator.MakeDir(t, filepath.Dir(filepath.Join(root, name)))
		if err := os.WriteFile(filepath.Join(root, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	emulator.Output(t, ".", "cp", "-a", packages[0], "testdata/debian-host", "node_modules", filepath.Join(root, "root"))
	emulator.Output(t, ".", "cp", "-a", pythonTree(t, "curl"), filepath.Join(root, "opt", "base"))
	m.MakeDisk(t, root, "60G")

	ended := m.Boot(t, 50*time.Minute)
	results, err := os.ReadFile(m.File("results"))
	out := strings.ReplaceAll(string(results), "\r", "")
	if ended != nil || err != nil || !strings.HasSuffix(out, endOfStep+"\nhello from the lab\n") {
		console, _ := os.ReadFile(m.File("console")) // may be missing
		t.Fatalf("%v, %v; standard output:\n%s\nconsole:\n%s", ended, err, out, console)
	}
	compareOutputs(t, page, steps, out)
}
