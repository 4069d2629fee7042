package hosts_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/test/harness"
)

// site is a directory with an inventory, and the host that runs the installer.
type site struct {
	t    *testing.T
	task *harness.Machine
	dir  string
	// before is a prefix for the command line.
	before string
	// binary is the installer.
	binary string
}

// newSite writes an inventory with its variables, and settings that make the default template a TinyTree.
func newSite(t *testing.T, task *harness.Machine, hosts string) *site {
	t.Helper()
	s := &site{t: t, task: task, dir: t.TempDir(), binary: harness.Binary(t)}
	s.write("hosts.ini", hosts)
	s.write("vars.yml", "kube_pods_subnet: 10.233.64.0/18\nlocal_volume_enabled: true\n")
	s.write("settings.yaml", "base-sources: ['dir:"+harness.TinyTree(t)+"']\nlog-level: debug\nproxy-drain-delay: 0s\npool-min: 1\nparked-sentries: 1\n")
	return s
}

func (s *site) write(name, text string) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// run runs a command with the inventory and a private home directory. It returns the combined output and the exit code.
func (s *site) run(command string, args ...string) (string, int) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Minute)
	defer cancel()
	line := "cloister " + command + " -i hosts.ini"
	page := "docs/how-to/install-over-ssh.md"
	if command == "reset" {
		page = "docs/how-to/uninstall.md"
	}
	if text, err := os.ReadFile(filepath.Join(harness.Root(), page)); err != nil || !regexp.MustCompile(`(?m)^ *`+regexp.QuoteMeta(line)).Match(text) {
		s.t.Errorf("%s does not have the command %q that is tested here: %v", page, line, err)
	}
	script := fmt.Sprintf(`cd "$0" && cloister() { HOME=$PWD exec %s%s "$@" 2>&1; } && %s --config settings.yaml "$@"`, s.before, s.binary, line)
	all := append([]string{"-c", script, s.dir}, args...)
	out, code := s.task.Run(ctx, "sh", all...)
	s.t.Logf("%s %v: exit code %d\n%s", command, args, code, out)
	return out, code
}

// TestInstall installs a cluster on hosts with different SSH users, repeats the installation, and uninstalls it.
func TestInstall(t *testing.T) {
	lab := harness.NewLab(t)
	task, server, one, two, three, four := lab.Machine("task"), lab.Machine("server"), lab.Machine("one"), lab.Machine("two"), lab.Machine("three"), lab.Machine("four")
	root := harness.User{Name: "root", Password: "r#oot pass"}
	server.SSH(root)
	one.SSH(harness.User{Name: "ada", Password: "ada's", Sudo: "ALL=(ALL) ALL"})
	two.SSH(harness.User{Name: "bob", Password: "bob", Sudo: "ALL=(ALL) NOPASSWD: ALL"})
	three.SSH(harness.User{Name: "eve", Password: "another", Sudo: "ALL=(ALL) ALL"})
	four.SSH(root)
	lab.Partition(task, four)
	s := newSite(t, task, fmt.Sprintf(`[all]
server ansible_host=%s ansible_user=root ansible_ssh_pass="r#oot pass"
one    ansible_host=%s ansible_user=ada ansible_ssh_pass="ada's" ansible_become_pass="ada's"
two    ansible_host=%s ansible_user=bob ansible_ssh_pass=bob
three  ansible_host=%s ansible_user=eve ansible_ssh_private_key_file=%s ansible_become_pass=another
four   ansible_host=%s ansible_user=root ansible_ssh_pass="r#oot pass" ansible_ssh_common_args='-o ProxyJump=root@%s'
[kube-master]
server
[kube-node]
three
four
one
two
[k8s-cluster:children]
kube-master
kube-node
`, server.Addr, one.Addr, two.Addr, three.Addr, three.UserKey("eve"), four.Addr, server.Addr))
	if out, code := s.run("install", "--dry-run"); code != 0 || !strings.Contains(out, "program, settings, join, start") || !strings.Contains(out, "SHA256:") {
		t.Fatalf("plan: exit code %d", code)
	}
	if _, err := os.Stat(filepath.Join(server.Dir, "bin", "cloister")); err == nil {
		t.Error("a dry run installed the binary")
	}
	s.before = "timeout -s KILL 6 " // simulates a lost connection
	if _, code := s.run("install", "--yes"); code == 0 {
		t.Log("five hosts were installed within six seconds, so the run was not interrupted")
	}
	s.before = ""
	began := time.Now()
	out, code := s.run("install", "--yes")
	t.Logf("installing five hosts took %s", time.Since(began))
	if code != 0 || !strings.Contains(out, "The cluster is ready") || strings.Contains(out, "r#oot") || strings.Contains(out, "ada's") {
		t.Fatalf("install: exit code %d", code)
	}
	noCopies(t, server, one, two, three, four)
	t.Run("again", func(t *testing.T) {
		before := filesOf(t, server, one)
		installedAgain(t, s)
		if diff := cmp.Diff(before, filesOf(t, server, one)); diff != "" {
			t.Errorf("files were rewritten:\n%s", diff)
		}
	})
	t.Run("welcome", func(t *testing.T) {
		again, code := server.Inside(t.Context(), "/usr/local/bin/cloister", "status", "--welcome")
		_, banner, _ := strings.Cut(strings.ReplaceAll(out, "\n        ", "\n"), "The cluster is ready.")
		for line := range strings.Lines(banner) {
			if code != 0 || !strings.Contains(again, strings.TrimSpace(line)) {
				t.Errorf("exit code %d, %s\nwant %q in it", code, again, line)
			}
		}
	})
	t.Run("starting", func(t *testing.T) { installedWhileStarting(t, s, server) })
	t.Run("smoke", func(t *testing.T) {
		for m, want := range map[*harness.Machine]string{server: "command, network, file, port and kill tests passed", one: "registered with " + server.Addr.String()} {
			if out, code := m.Inside(t.Context(), "/usr/local/bin/cloister", "smoke"); code != 0 || !strings.Contains(out, want) {
				t.Errorf("%s: exit code %d, %s", m.Name, code, out)
			}
		}
	})
	t.Run("stopped", func(t *testing.T) {
		if out, code := one.Inside(t.Context(), "/usr/local/bin/cloister", "down"); code != 0 {
			t.Fatal(out)
		}
		if out, code := s.run("install", "--yes"); code != 0 || !strings.Contains(out, "done") {
			t.Errorf("install on a host whose daemon was stopped: exit code %d", code)
		}
	})
	t.Run("logs", func(t *testing.T) {
		if out, code := s.run("logs", "--node", "two", "--lines", "5"); code != 0 || !strings.Contains(out, `"level":"`) {
			t.Errorf("exit code %d", code)
		}
	})
	t.Run("remove a node", func(t *testing.T) { removeOneNode(t, s) })
	t.Run("reset", func(t *testing.T) {
		if out, code := s.run("reset", "--yes"); code != 0 || !strings.Contains(out, "nothing of Cloister is left") {
			t.Fatalf("exit code %d", code)
		}
		for name, m := range map[string]*harness.Machine{"server": server, "one": one, "two": two, "three": three, "four": four} {
			for _, file := range []string{"bin/cloister", "etc/cloister.yaml", "data/node", "data/server", "data/identity"} {
				if _, err := os.Stat(filepath.Join(m.Dir, file)); err == nil {
					t.Errorf("%s: %s was not removed", name, file)
				}
			}
		}
	})
}

// installedWhileStarting repeats the installation while the server's daemon has its lock but no socket, as during its start.
func installedWhileStarting(t *testing.T, s *site, server *harness.Machine) {
	t.Helper()
	socket := filepath.Join(server.DataDir(), "cloister.sock")
	if err := os.Rename(socket, socket+".hidden"); err != nil {
		t.Fatal(err)
	}
	restored := make(chan error, 1)
	time.AfterFunc(5*time.Second, func() { restored <- os.Rename(socket+".hidden", socket) })
	defer func() {
		if err := <-restored; err != nil {
			t.Error(err)
		}
	}()
	installedAgain(t, s)
}

// noCopies checks that no temporary copy of the binary remains on the hosts.
func noCopies(t *testing.T, machines ...*harness.Machine) {
	t.Helper()
	for _, m := range machines {
		if found, err := filepath.Glob(filepath.Join(m.Dir, "vartmp", ".cloister-*")); err != nil || len(found) > 0 {
			t.Errorf("%s: leftover copies %q, %v", m.Name, found, err)
		}
	}
}

// removeOneNode deletes a node from the inventory. The installer must drain it and remove it from the cluster.
func removeOneNode(t *testing.T, s *site) {
	t.Helper()
	name := filepath.Join(s.dir, "hosts.ini")
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	s.write("hosts.ini", strings.Replace(string(text), "\none\ntwo\n", "\none\n", 1))
	if out, code := s.run("doctor"); code != 0 || !strings.Contains(out, "the other hosts are reachable") {
		t.Errorf("doctor: exit code %d", code)
	}
	if out, code := s.run("install", "--yes"); code != 0 || !strings.Contains(out, "drain and remove from the cluster") || smokeTested(out, "two") {
		t.Errorf("exit code %d", code)
	}
	s.write("hosts.ini", string(text))
	if out, code := s.run("install"); code != 0 || !smokeTested(out, "two") {
		t.Errorf("re-adding a removed host: exit code %d", code)
	}
}

// smokeTested reports whether the installer's output says that a node ran a test sandbox.
func smokeTested(out, node string) bool {
	return strings.Contains(strings.Join(strings.Fields(out), " "), "ok node "+node+" sandbox create, command")
}

// filesOf returns the hashes and modification times of the installed files.
func filesOf(t *testing.T, machines ...*harness.Machine) map[string]string {
	t.Helper()
	out := make(map[string]string)
	for _, m := range machines {
		for _, name := range []string{"bin/cloister", "etc/cloister.yaml", "data/installed.json"} {
			text, err := os.ReadFile(filepath.Join(m.Dir, name))
			info, statErr := os.Stat(filepath.Join(m.Dir, name))
			if err != nil || statErr != nil {
				t.Fatal(err, statErr)
			}
			out[m.Name+" "+name] = fmt.Sprintf("%x %s", sha256.Sum256(text), info.ModTime())
		}
	}
	return out
}

// installedAgain checks that repeating an installation changes nothing.
func installedAgain(t *testing.T, s *site) {
	t.Helper()
	began := time.Now()
	out, code := s.run("install", "--yes", "-o", "json")
	t.Logf("a second run took %s", time.Since(began))
	var r struct {
		Plan struct {
			Machines []struct{ Steps []string }
		}
		Outcome struct {
			Proof []struct{ Level string }
		}
	}
	if err := json.NewDecoder(strings.NewReader(out[max(strings.Index(out, "\n{"), 0):])).Decode(&r); err != nil || code != 0 {
		t.Fatalf("exit code %d, %v", code, err)
	}
	for _, m := range r.Plan.Machines {
		if len(m.Steps) > 0 {
			t.Errorf("the repeated install plans changes: %+v", r.Plan)
		}
	}
	if len(r.Outcome.Proof) != 4 {
		t.Errorf("%+v; want a smoke test on every node", r.Outcome.Proof)
	}
}
