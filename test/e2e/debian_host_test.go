//go:build emulated

package e2e_test

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// labServices is the address of the lab's web and name servers. It is not private, because sandboxes cannot reach private ranges.
const labServices = "203.0.113.10"

// TestTutorialOnDebian13 installs the package beside a running Docker, and follows the first tutorial. See testdata/debian-host.
func TestTutorialOnDebian13(t *testing.T) {
	const page = "docs/tutorial/first-sandbox.md"
	network := serveLab(t)
	packages, err := filepath.Glob(filepath.Join(harness.Root(), "bin", "packages", "*_amd64.deb"))
	if err != nil || len(packages) != 1 {
		t.Fatalf("packages %q, %v; want one: run `make package` first", packages, err)
	}
	harness.InstallPackages(t, filepath.Join(harness.Root(), "test", "e2e"))
	m, root := emulator.NewDebian(t, "trixie", "ca-certificates", "iproute2", "xfsprogs", "libnss-myhostname", "docker.io", "docker-cli", "nodejs")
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
	emulator.Output(t, ".", "cp", "-a", pythonTree(t), filepath.Join(root, "opt", "base"))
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

// pythonTree returns a root file system with only the tutorial's programs. An emulated host would take too long to pack a distribution.
func pythonTree(t *testing.T) string {
	t.Helper()
	tree := harness.TinyTree(t, "curl")
	emulator.Output(t, tree, "sh", "-ec", `chmod 755 .
cp -L --parents /usr/bin/python3 $(ldd /usr/bin/python3 | grep -o '/[^ ]*') .
tar -c --exclude='config-*' --exclude=test --exclude=lib2to3 --exclude=distutils --exclude=pydoc_data "$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" | tar -x`)
	return tree
}

// serveLab starts a web server, and a name server that resolves web.example.test to it. It returns their network namespace.
func serveLab(t *testing.T) string {
	t.Helper()
	host := harness.NewLab(t).Machine("services")
	if out, code := host.Run(t.Context(), "ip", "address", "add", labServices+"/32", "dev", "eth0"); code != 0 {
		t.Fatalf("add the address: exit code %d, %s", code, out)
	}
	l, err := host.Listen(t.Context(), labServices+":80")
	if err != nil {
		t.Fatal(err)
	}
	web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello from the lab\n") })}
	go func() { _ = web.Serve(l) }()
	t.Cleanup(func() { _ = web.Close() })

	conn, err := host.ListenPacket(t.Context(), labServices+":53")
	if err != nil {
		t.Fatal(err)
	}
	names := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Authoritative = true
		if q := query.Question[0]; q.Name != "web.example.test." {
			reply.Rcode = dns.RcodeNameError
		} else if q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(labServices)}}
		}
		_ = w.WriteMsg(reply)
	})}
	go func() { _ = names.ActivateAndServe() }()
	t.Cleanup(func() { _ = conn.Close() })
	return host.Namespace()
}
