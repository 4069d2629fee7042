// Package linux_test checks that programs behave in a sandbox as they do on the host.
package linux_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

const page = "docs/reference/linux-differences.md"

func TestDifferencesOfGVisor(t *testing.T) { testDifferences(t, "gvisor", "gVisor") }

// TestDifferencesOfContainers does not pause the sandbox, which a container's processes do not survive.
func TestDifferencesOfContainers(t *testing.T) {
	harness.NeedRoot(t)
	tree := harness.Tree(t, "../../linuxprobe")
	s := newSandbox(t, tree, "container", harness.ContainerFlags()...)
	out := s.run("linuxprobe all; : >resumed; linuxprobe hold; :")
	got := parse(t, strings.ReplaceAll(out, `FAILED (exit status 2) "panic: operation not permitted`, "denied ")) // the probes that mount
	compare(t, "without", got, onHost(t, tree), listedIn(t, "Containers", s.run("uname -r")))
}

func TestDifferencesOfQEMU(t *testing.T) {
	testDifferences(t, "qemu", "VM sandboxes", "--kernel-dir", emulator.Package(t, "amd64", "linux-image-cloud-amd64"))
}

// testDifferences runs test/linuxprobe before, across and after a pause. Exactly the probes that a section of the page names must differ from the host.
func testDifferences(t *testing.T, engine, section string, flags ...string) {
	t.Helper()
	harness.NeedRoot(t)
	tree := harness.Tree(t, "../../linuxprobe")
	s := newSandbox(t, tree, engine, flags...)
	want, listed := onHost(t, tree), listedIn(t, section, s.run("uname -r"))
	for _, name := range listed {
		if _, ok := want[name]; !ok {
			t.Errorf("%s lists %s, which is not a probe", page, name)
		}
	}
	before := s.run("linuxprobe all")
	s.run("{ linuxprobe hold; : >held >finished; } >log 2>&1 & until [ -e held ]; do sleep 0.1; done")
	s.pauseAndResume()
	across := s.run(": >resumed; until [ -e finished ]; do sleep 0.1; done; cat log")
	for when, got := range map[string]map[string]string{"before": parse(t, before+across), "after": parse(t, s.run("linuxprobe all")+across)} {
		compare(t, when, got, want, listed)
	}
}

func compare(t *testing.T, when string, got, want map[string]string, listed []string) {
	t.Helper()
	for _, name := range slices.Sorted(maps.Keys(want)) {
		switch known := slices.Contains(listed, name); {
		case got[name] != want[name] && !known:
			t.Errorf("%s differs %s a pause: fix it, or list it in %s\nhost:    %s\nsandbox: %s", name, when, page, want[name], got[name])
		case got[name] == want[name] && known:
			t.Errorf("%s does not differ %s a pause: remove it from %s", name, when, page)
		}
	}
}

// onHost returns the results of Linux. The probes get their own tmpfs, and a PID namespace that ends all of their processes.
func onHost(t *testing.T, tree string) map[string]string {
	t.Helper()
	const script = `mount -t proc probes /proc; mount -t tmpfs probes "$1"; cd "$1"; "$2" all; : >resumed; "$2" hold; :`
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh", t.TempDir(), filepath.Join(tree, "bin", "linuxprobe"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("run the probes on the host: %v\n%s", err, out)
	}
	// Whatever this host's kernel includes, Linux has every feature.
	return parse(t, regexp.MustCompile(`(?m)^(feature/\S+) .*`).ReplaceAllString(string(out), "$1 ok"))
}

func parse(t *testing.T, out string) map[string]string {
	t.Helper()
	results := map[string]string{}
	for line := range strings.Lines(out) {
		name, result, ok := strings.Cut(strings.TrimSpace(line), ": ")
		if !ok || strings.HasPrefix(result, "FAILED") {
			t.Errorf("a probe has no result: %s", line)
		}
		results[name] = result
	}
	return results
}

// listedIn returns the probes in the last column of a section's tables. A row that starts with "Before Linux 6.10" depends on the release.
func listedIn(t *testing.T, section, release string) (names []string) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(harness.Root(), page))
	_, text, found := strings.Cut(string(raw), "\n## "+section+"\n")
	if !found {
		t.Fatalf("%s has no section %q: %v", page, section, err)
	}
	text, _, _ = strings.Cut(text, "\n## ")
	for _, row := range regexp.MustCompile(`(?m)^\| (?:Before Linux (\S+))?.*\|(.*)\|$`).FindAllStringSubmatch(text, -1) {
		if fixed := row[1]; fixed == "" || slices.Compare(version(t, release), version(t, fixed)) < 0 {
			names = append(names, regexp.MustCompile(`\w+/[\w-]+`).FindAllString(row[2], -1)...)
		}
	}
	return names
}

func version(t *testing.T, release string) []int {
	t.Helper()
	var major, minor int
	if _, err := fmt.Sscanf(release, "%d.%d", &major, &minor); err != nil {
		t.Fatalf("release %q: %v", release, err)
	}
	return []int{major, minor}
}

type sandbox struct {
	t      *testing.T
	daemon interface {
		CLI(ctx context.Context, args ...string) (string, int)
		Client() *client.Client
	}
	id string
}

func newSandbox(t *testing.T, tree, engine string, flags ...string) *sandbox {
	t.Helper()
	flags = append(flags, "--base-sources", "dir:"+tree, "--pool-min", "0", "--pool-max", "0", "--standing-guests", "0")
	s := &sandbox{t: t, daemon: harness.Start(t, flags...)}
	s.cli("template", "engine", "base", engine)
	s.id = strings.TrimSpace(s.cli("sandbox", "create", "--timeout", "1h"))
	return s
}

func (s *sandbox) cli(args ...string) string {
	s.t.Helper()
	out, code := s.daemon.CLI(s.t.Context(), args...)
	if code != 0 {
		s.t.Fatalf("%q: exit code %d\n%s", args, code, out)
	}
	return out
}

func (s *sandbox) run(script string) string {
	s.t.Helper()
	return s.cli("sandbox", "exec", "-u", "root", s.id, script)
}

func (s *sandbox) pauseAndResume() {
	s.t.Helper()
	s.cli("sandbox", "pause", s.id)
	s.cli("sandbox", "resume", s.id)
}
