package systemd_test

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// manual has the code blocks of some pages in one directory of docs/.
type manual struct {
	dir    string
	blocks []*block
	// values replace placeholders such as TOKEN.
	values map[string]string
}

// block is a code block. A test consumes its lines in order.
type block struct {
	manual         *manual
	page, language string
	text           string
	lines          []string
}

// codeBlock matches the indentation, language and text of a fenced block. Blocks in a numbered list are indented.
var codeBlock = regexp.MustCompile("(?ms)^( *)```(\\w*)\n(.*?)^ *```")

func readManual(t *testing.T, dir string, pages ...string) *manual {
	t.Helper()
	m := &manual{dir: dir, values: map[string]string{}}
	for _, page := range pages {
		markdown, err := os.ReadFile(filepath.Join(harness.Root(), m.path(page)))
		if err != nil {
			t.Fatal(err)
		}
		for _, found := range codeBlock.FindAllStringSubmatch(string(markdown), -1) {
			text := regexp.MustCompile("(?m)^"+found[1]).ReplaceAllString(found[3], "")
			language := found[2]
			if language == "console" {
				language, text = "sh", prompted(text)
			}
			m.blocks = append(m.blocks, &block{m, page, language, text, strings.Split(strings.TrimSpace(text), "\n")})
		}
	}
	return m
}

// prompted returns the commands of a console block, without their output.
func prompted(text string) string {
	var commands strings.Builder
	for line := range strings.Lines(text) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			commands.WriteString(command)
		}
	}
	return commands.String()
}

// guidesIn returns the guides that the manual's index lists in some sections.
func guidesIn(t *testing.T, sections ...string) (pages []string) {
	t.Helper()
	index, err := os.ReadFile(filepath.Join(harness.Root(), "docs", "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, section := range sections {
		_, list, found := strings.Cut(string(index), "### "+section+"\n")
		if !found {
			t.Fatalf("docs/README.md has no section %q", section)
		}
		list, _, _ = strings.Cut(list, "\n#")
		for _, link := range regexp.MustCompile(`how-to/(\S+)\.md`).FindAllStringSubmatch(list, -1) {
			pages = append(pages, link[1])
		}
	}
	return pages
}

// fill replaces the placeholders in a text.
func (m *manual) fill(text string) string {
	for name, value := range m.values {
		text = regexp.MustCompile(`\b`+name+`\b`).ReplaceAllLiteralString(text, value)
	}
	return text
}

func (m *manual) path(page string) string { return filepath.Join("docs", m.dir, page+".md") }

// find returns the only block of a page that contains the text, with all its lines.
func (m *manual) find(t *testing.T, page, text string) *block {
	t.Helper()
	var found []*block
	for _, b := range m.blocks {
		if b.page == page && strings.Contains(b.text, text) {
			found = append(found, b)
		}
	}
	if len(found) != 1 {
		t.Fatalf("%s has %d blocks with %q, want 1", m.path(page), len(found), text)
	}
	found[0].lines = strings.Split(strings.TrimSpace(found[0].text), "\n")
	return found[0]
}

// next runs the next line as ada, in her home directory, and returns its output.
func (b *block) next(h host, want ...string) string {
	h.t.Helper()
	return b.run(h, 1, want)
}

// rest runs the remaining lines in one shell.
func (b *block) rest(h host, want ...string) string {
	h.t.Helper()
	return b.run(h, len(b.lines), want)
}

// after prepends a command that prepares the shell.
func (b *block) after(command string) *block {
	b.lines = slices.Insert(b.lines, 0, command)
	return b
}

// then appends a command that checks the block's effect in the same shell.
func (b *block) then(command string) *block {
	b.lines = append(b.lines, command)
	return b
}

// follow starts the next line, which never exits, and waits until its output matches a pattern.
func (b *block) follow(h host, pattern string) {
	h.t.Helper()
	b.lines[0] = "rm -f stream; (" + b.lines[0] + ") >stream 2>&1 &"
	b.next(h)
	h.await("cat /home/ada/stream", pattern)
}

func (b *block) run(h host, lines int, want []string) string {
	h.t.Helper()
	script := b.manual.fill(strings.Join(b.lines[:lines], "\n"))
	b.lines = b.lines[lines:]
	return h.ok("cd /home/ada; runuser -u ada -- env PATH=/usr/local/bin:/usr/bin bash -eo pipefail -c '"+strings.ReplaceAll(script, "'", `'\''`)+"'", want...)
}

// omit consumes a line that cannot run on these hosts, which have no Go toolchain, dnf or systemd-resolved.
func (b *block) omit(t *testing.T, command string) {
	t.Helper()
	if !strings.Contains(b.lines[0], command) {
		t.Fatalf("%s: want %q in %q", b.manual.path(b.page), command, b.lines[0])
	}
	b.lines = b.lines[1:]
}

// TestManual runs the command blocks of the guides for installing and maintaining hosts, as printed. It fails for a line that it neither
// runs nor omits. The packages test/install and test/kubernetes, and the build of every suite, cover the other ways to install.
func TestManual(t *testing.T) {
	pages := slices.DeleteFunc(guidesIn(t, "Install", "Maintain a cluster"), func(page string) bool { return page == "kubernetes" })
	m := readManual(t, "how-to", append(pages, "control-placement", "proxies", "rotate-certificates", "use-reflinks")...)
	t.Run("one host", m.oneHost)
	t.Run("package", m.fromPackage)
	t.Run("inventory", m.inventory)
	t.Run("join", m.oneByOne)
	t.Run("host failures", m.hostFailures)
	t.Run("launch", m.launch)
	t.Run("servers", m.servers)
	t.Run("proxies", m.proxies)
	t.Run("tls", m.tls)
	t.Run("public certificate", m.publicCertificate)
	t.Run("env files", m.envFiles)
	if strings.Contains(flag.Lookup("test.run").Value.String(), "/") { // only some parts have run
		return
	}
	for _, b := range m.blocks {
		if b.language == "sh" && len(b.lines) > 0 {
			t.Errorf("%s: no test has run %q", m.path(b.page), b.lines)
		}
	}
}

// manualHosts boots hosts with the addresses of the manual, from 192.0.2.1 on. They build their first template from local files, and
// ada has the binary and the unit of a source tree.
func manualHosts(t *testing.T, names ...string) []host {
	t.Helper()
	lab := harness.NewLab(t)
	unit, err := os.ReadFile(filepath.Join(harness.Root(), "packaging", "cloister.service"))
	if err != nil {
		t.Fatal(err)
	}
	var hosts []host
	for i, name := range names {
		h := newHost(t, lab, name)
		h.Write("/etc/default/cloister", light(lab, asVariable))
		h.ok("ip addr add 192.0.2." + string(rune('1'+i)) + "/24 dev eth0; cd /home/ada; mkdir bin packaging; ln -s " + lab.Share() + "/cloister bin/")
		h.Write("/home/ada/packaging/cloister.service", string(unit))
		hosts = append(hosts, h)
	}
	return hosts
}

const installBinary = "install -m 755 /home/ada/bin/cloister /usr/local/bin/"

// tokenFlag finds the token in a command that the CLI prints.
var tokenFlag = regexp.MustCompile(`--token (\S+)`)

func (m *manual) oneHost(t *testing.T) {
	h := manualHosts(t, "laptop")[0]
	source := m.find(t, "install", "make build")
	source.omit(t, "make build")
	source.rest(h)
	m.find(t, "install", "cloister doctor").rest(h)
	m.find(t, "install", "sudo cloister up --detach\n").rest(h, "Cloister is ready")
	m.find(t, "install", "cloister status").rest(h, "1 ready")
	m.find(t, "install", "cloister down").rest(h, "Cloister is ready")
	h.ok("mkdir -p /etc/bash_completion.d; cloister down --purge --yes")
	m.find(t, "install", "completion bash").rest(h)

	h.Write("/etc/cloister.yaml", m.find(t, "configure", "# /etc/cloister.yaml").text)
	m.find(t, "configure", "doctor --config").rest(h, "/srv/cloister")
	h.ok("rm /etc/cloister.yaml")
	h.ok("cloister up --detach && umount /usr/sbin/mkfs.xfs")
	m.find(t, "use-reflinks", "cloister doctor").rest(h, "reflinks")
	m.find(t, "use-reflinks", "cloister migrate-storage").rest(h, "storage.img", "Cloister is ready")
	m.find(t, "use-reflinks", "cloister bench").rest(h)
	h.ok("cloister down --purge --yes && mount --bind /dev/null /usr/sbin/mkfs.xfs")

	m.installUnit(t, h)
	id := h.ok("cloister sandbox create --timeout 1h")
	h.ok("mkdir -p /usr/local/share/ca-certificates; cp /var/lib/cloister/tls/ca.pem /home/ada/company.crt") // the lab empties /usr/local
	m.find(t, "http-proxy", "update-ca-certificates").then("test -e /etc/ssl/certs/company.pem").rest(h)
	m.find(t, "upgrade", "install -m 755").rest(h, "stopped cloister.service", "Cloister is ready")
	m.find(t, "upgrade", "cloister status").rest(h)
	m.find(t, "reload", "cloister reload").rest(h, "reloaded")
	m.find(t, "upgrade", "update-agent").rest(h)
	m.find(t, "upgrade", "template_outdated").rest(h)
	m.find(t, "upgrade", "upgrade --finish").rest(h, "finished")
	m.backUpAndRestore(t, h, id)
	m.find(t, "uninstall", "down --purge").rest(h)
	m.find(t, "uninstall", "sudo cloister reset").rest(h)
	m.find(t, "uninstall", "rm -f").rest(h)
	h.lacks("/var/lib/cloister /usr/local/bin/cloister")

	withGo := m.find(t, "install", "go install")
	withGo.omit(t, "go install")
	withGo.omit(t, "go env")
}

func (m *manual) installUnit(t *testing.T, h host) {
	t.Helper()
	m.find(t, "run-under-systemd", "daemon-reload").rest(h)
	m.find(t, "run-under-systemd", "enable --now").rest(h)
	m.find(t, "run-under-systemd", "is-active").rest(h)
}

func (m *manual) fromPackage(t *testing.T) {
	h := manualHosts(t, "debian")[0]
	debs, err := filepath.Glob(filepath.Join(harness.Root(), "bin", "packages", "*_amd64.deb"))
	if err != nil || len(debs) != 1 {
		t.Fatalf("got %q, %v; want one package: run `make package` first", debs, err)
	}
	deb, err := os.ReadFile(debs[0])
	if err != nil {
		t.Fatal(err)
	}
	h.Write("/home/ada/"+filepath.Base(debs[0]), string(deb))
	b := m.find(t, "install", "apt install")
	b.next(h)
	b.omit(t, "dnf install")
	m.find(t, "install", "enable --now").rest(h)
	h.ok("cloister sandbox create; cloister down; cloister up --detach", "stopped cloister.service")
	h.unit("active enabled")
	m.find(t, "uninstall", "debconf-set-selections").rest(h)
	h.ok("DEBIAN_FRONTEND=noninteractive apt-get purge --yes cloister; test ! -e /var/lib/cloister")
}

func (m *manual) inventory(t *testing.T) {
	hosts := manualHosts(t, "server", "node1", "node2", "laptop")
	laptop := hosts[3]
	laptop.Write("/home/ada/hosts.ini", m.find(t, "install-over-ssh", "# hosts.ini").text)
	laptop.ok(installBinary + "; chown ada /home/ada/hosts.ini")
	m.find(t, "install-over-ssh", "doctor -i").rest(laptop)
	m.find(t, "install-over-ssh", "install -i").rest(laptop, "The cluster is ready", "ssh -N -L 3000:127.0.0.1:3000 root@192.0.2.1")
	laptop.ok("timeout 60 ssh -o StrictHostKeyChecking=no -N -L 3000:127.0.0.1:3000 root@192.0.2.1 >/dev/null 2>&1 &")
	laptop.await("curl --fail --silent http://127.0.0.1:3000/console/", "<html")
	laptop.ok("kill $(pgrep -x timeout)") // the only one on this host
	m.find(t, "install-over-ssh", "logs -i").rest(laptop, `"level"`)
	m.find(t, "uninstall", "reset -i").rest(laptop, "nothing of Cloister is left")

	laptop.ok("cloister up --detach; mkdir -p tool/DEBIAN")
	laptop.Write("/root/tool/DEBIAN/control", "Package: bundled-tool\nVersion: 1\nArchitecture: all\nMaintainer: Test <test@example.com>\nDescription: test\n")
	laptop.ok("dpkg-deb --build tool /home/ada/xfsprogs.deb")
	for _, h := range hosts[:3] {
		h.ok("sed -i /BASE_SOURCES/d /etc/default/cloister")
	}
	created := m.find(t, "install-over-ssh", "bundle create").rest(laptop, "signed by ")
	m.values["KEY"] = regexp.MustCompile(`signed by +(\S+)`).FindStringSubmatch(created)[1]
	m.find(t, "install-over-ssh", "--offline").rest(laptop, "The cluster is ready")
	hosts[1].ok("dpkg --status bundled-tool")
}

func (m *manual) oneByOne(t *testing.T) {
	hosts := manualHosts(t, "first", "second")
	first, second := hosts[0], hosts[1]
	first.ok(installBinary + "; cloister up --detach; cloister template create app --from dir:$(dirname $(readlink /home/ada/bin/cloister))/tree")
	second.ok(installBinary)
	created := m.find(t, "join", "token create").rest(first, "--token ")
	m.values["TOKEN"], m.values["NODE"] = tokenFlag.FindStringSubmatch(created)[1], "second"
	m.find(t, "join", "--token TOKEN").rest(second, "second is ready")
	m.find(t, "join", "node ls").rest(first, "second ready")
	first.ok("cloister logs --node second", "link up")
	second.unit("active enabled")
	m.placement(t, first)

	second.ok("cloister down")
	m.installUnit(t, second)
	first.ok("ip addr add 192.0.2.9/24 dev eth0")
	m.find(t, "join", "join 192.0.2.9").rest(second, "192.0.2.9:3003")
	next, version := harness.Variant(t, first.ok("dirname $(readlink /home/ada/bin/cloister)"), "c")
	first.ok("ln -sf " + next + " /home/ada/bin/cloister")
	first.await("cloister node ls", `second\s+ready`)
	m.find(t, "upgrade", "--dry-run").rest(first, "upgrade to "+version)
	m.find(t, "upgrade", "--yes").rest(first, "second healthy with "+version)
	first.await("cloister node ls", `second\s+ready`)
	m.find(t, "drain-a-node", "node drain").rest(first)
	m.find(t, "drain-a-node", "node ls").rest(first, "second drained")
	m.find(t, "drain-a-node", "node uncordon").rest(first)
	m.find(t, "rotate-certificates", "cert ls").rest(first, "second")
	m.find(t, "rotate-certificates", "cert renew").rest(first)
	m.find(t, "rotate-certificates", "cert rotate").rest(first)
	m.find(t, "remove-a-node", "node drain").rest(first)
	m.find(t, "remove-a-node", "cloister leave").rest(second, "left cluster")
	m.find(t, "remove-a-node", "node ls").rest(first)
}

func (m *manual) placement(t *testing.T, server host) {
	t.Helper()
	const page = "control-placement"
	m.find(t, page, "node label").rest(server)
	id := m.find(t, page, "sandbox create").rest(server)
	server.ok("cloister sandbox ls; cloister sandbox kill "+id, m.values["NODE"]) // its selector would block a drain
	m.find(t, page, "schedule explain").rest(server, m.values["NODE"])
	m.find(t, page, "template placement").rest(server)
	m.find(t, page, "template node-selector").rest(server)
	m.find(t, page, "schedule show").rest(server)
}

func (m *manual) launch(t *testing.T) {
	hosts := manualHosts(t, "node1", "node2", "node3")
	for _, h := range hosts {
		h.ok(installBinary + "; printf '127.0.0.1 localhost\\n" + hosts[0].Addr.String() + " node1\\n" + hosts[1].Addr.String() + " node2\\n" + hosts[2].Addr.String() + " node3\\n' > /etc/hosts")
	}
	launched := m.find(t, "launch", "launch --id 1").rest(hosts[0], "--token ")
	m.values["TOKEN"] = tokenFlag.FindStringSubmatch(launched)[1]
	b := m.find(t, "launch", "launch --id 3")
	b.next(hosts[1])
	b.next(hosts[2])
	hosts[0].await("cloister node ls", `(?s)node2\s+ready.*node3\s+ready`)
	m.find(t, "launch", "status --peers").rest(hosts[0], "node3")

	for _, h := range hosts {
		h.ok("cloister down")
	}
	hosts[1].ok("cloister down --purge --force --yes")
	m.find(t, "launch", "--create").rest(hosts[1])
	hosts[1].await("cloister node ls", `node2\s+ready`)
}
