// Package systemd_test installs and operates clusters on hosts with real systemd and OpenSSH.
package systemd_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// host runs scripts on a harness.Host for one test.
type host struct {
	*harness.Host

	t *testing.T
}

func newHost(t *testing.T, lab *harness.Lab, name string) host {
	t.Helper()
	return host{lab.Host(name), t}
}

// ok runs a script that has to succeed, and whose output has to contain each of want. It returns the trimmed output.
func (h host) ok(script string, want ...string) string {
	h.t.Helper()
	out, code := h.Sh(script)
	if code != 0 {
		h.t.Fatalf("%s: %s: exit code %d\n%s", h.Name, script, code, out)
	}
	h.contains(script, out, want)
	return strings.TrimSpace(out)
}

// fails is ok for a script that has to fail.
func (h host) fails(script string, want ...string) string {
	h.t.Helper()
	out, code := h.Sh(script)
	if code == 0 {
		h.t.Fatalf("%s: %s succeeded:\n%s", h.Name, script, out)
	}
	h.contains(script, out, want)
	return out
}

// lacks checks that no file matches any of some shell patterns.
func (h host) lacks(patterns string) {
	h.t.Helper()
	if found := h.ok("ls -d " + patterns + " 2>/dev/null || :"); found != "" {
		h.t.Fatalf("%s still has:\n%s", h.Name, found)
	}
}

// contains ignores the width of table columns.
func (h host) contains(script, out string, want []string) {
	h.t.Helper()
	for _, text := range want {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			h.t.Fatalf("%s: %s: want %q in:\n%s", h.Name, script, text, out)
		}
	}
}

// await repeats a script until it succeeds with output that matches the pattern.
func (h host) await(script, pattern string) {
	h.t.Helper()
	want := regexp.MustCompile(pattern)
	for deadline := time.Now().Add(2 * time.Minute); ; <-time.After(500 * time.Millisecond) {
		out, code := h.Sh(script)
		if code == 0 && want.MatchString(out) {
			return
		}
		if time.Now().After(deadline) {
			h.t.Fatalf("%s: %s: exit code %d; want %s in:\n%s", h.Name, script, code, pattern, out)
		}
	}
}

// unit checks the state of cloister.service, such as "active enabled". An active unit has to run the daemon itself.
func (h host) unit(want string) {
	h.t.Helper()
	got := h.ok(`echo $(systemctl show --value -p ActiveState cloister) $(systemctl show --value -p UnitFileState cloister)`)
	if got != want {
		h.t.Fatalf("%s: cloister.service is %q, want %q", h.Name, got, want)
	}
	if strings.HasPrefix(want, "active") {
		h.ok(`ls -l /proc/$(systemctl show --value -p MainPID cloister)/fd | grep -c '/lock$'`)
	}
}

// light returns settings for a daemon that starts quickly, each formatted with its name and value.
func light(lab *harness.Lab, format func(name, value string) string) string {
	var out strings.Builder
	for _, s := range [][2]string{
		{"base-sources", "dir:" + lab.Share() + "/tree"}, {"pool-min", "0"}, {"pool-max", "0"}, {"parked-sentries", "0"}, {"proxy-drain-delay", "0s"},
	} {
		out.WriteString(format(s[0], s[1]))
	}
	return out.String()
}

func asYAML(name, value string) string { return name + ": " + value + "\n" }

func asFlag(name, value string) string { return " --" + name + "=" + value }

func asVariable(name, value string) string {
	return "CLOISTER_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_")) + "=" + value + "\n"
}

// inventory lists a server, which is the local host, and nodes. more is appended to the server's line.
func inventory(server host, more string, nodes ...host) string {
	var text strings.Builder
	fmt.Fprintf(&text, "[server]\n%s ansible_connection=local %s\n[node]\n", server.Name, more)
	for _, n := range nodes {
		fmt.Fprintf(&text, "%s ansible_host=%s\n", n.Name, n.Addr)
	}
	return text.String()
}

const install = "cloister install -i hosts.ini --yes"
