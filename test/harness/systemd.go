package harness

import (
	"context"
	_ "embed" // for bootScript
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

//go:embed systemd.sh
var bootScript string

// commandTimeout limits one command on a Host.
const commandTimeout = 5 * time.Minute

// Host is a lab host that boots systemd and OpenSSH. It has its own network, files, processes, host name and cgroups.
// The users root and ada (with sudo) of all hosts of a lab share one SSH key.
type Host struct {
	Name string
	Addr netip.Addr

	lab *Lab
	dir string
	// parent is the parent process of the host's systemd, whose ID is pid. It is nil while the host is off.
	parent *exec.Cmd
	pid    int
}

// Share returns a directory that has the same path on the test host and on each Host. It contains the binary under test, as
// cloister, and a TinyTree, as tree. It comes last in a host's PATH.
func (l *Lab) Share() string {
	l.tb.Helper()
	if l.share != "" {
		return l.share
	}
	dir, err := os.MkdirTemp("/var/tmp", l.prefix+"share-")
	if err != nil {
		l.tb.Fatal(err)
	}
	l.share = dir
	script := `chmod 755 . && ssh-keygen -q -t ed25519 -N '' -f key && { ln "$1" cloister || cp "$1" cloister; } && cp -a "$2" tree && chmod 755 tree && cp /bin/dd tree/bin`
	if err := command("sh", "-c", `cd "$0" && `+script, dir, Binary(l.tb), TinyTree(l.tb)); err != nil {
		l.tb.Fatal(err)
	}
	return dir
}

// Host adds a host and boots it.
func (l *Lab) Host(name string) *Host {
	l.tb.Helper()
	m := l.newMachine(name)
	h := &Host{Name: name, Addr: m.Addr, lab: l, dir: m.Dir}
	l.tb.Cleanup(func() {
		if l.tb.Failed() && h.parent != nil {
			log, _ := h.Sh("journalctl --no-pager --lines=25 --unit='cloister*' | cut -c-400")
			l.tb.Logf("journal of %s:\n%s", name, log)
		}
		h.PowerOff()
		delete(l.machines, name) // nothing is left to purge
		if err := os.RemoveAll(h.dir); err != nil {
			l.tb.Error(err)
		}
	})
	h.Boot()
	return h
}

// Boot starts a host that is off, with the address in Addr, and waits until its SSH server runs.
func (h *Host) Boot() {
	l := h.lab
	l.tb.Helper()
	l.space(h.Name)
	l.plug(h.Name, h.Addr)
	log, err := os.Create(filepath.Join(h.dir, "boot.log"))
	if err != nil {
		l.tb.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	cmd := h.inCgroups(context.Background(), "", "unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child",
		"sh", "-c", bootScript, "systemd.sh", h.dir, h.Name, l.Share())
	cmd.Stdout, cmd.Stderr = log, log
	if err := l.inside(h.Name, cmd.Start); err != nil {
		l.tb.Fatal(err)
	}
	h.parent = cmd
	if !polltest.Within(time.Minute, h.booted) {
		text, _ := os.ReadFile(log.Name()) // created above
		l.tb.Fatalf("%s did not boot: %s", h.Name, text)
	}
}

func (h *Host) booted() bool {
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", h.parent.Process.Pid)) // empty until the fork
	h.pid, _ = strconv.Atoi(strings.TrimSpace(string(children)))
	if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", h.pid)); string(name) != "systemd\n" {
		return false
	}
	_, code := h.Sh("systemctl --quiet is-active ssh")
	return code == 0
}

// PowerOff kills every process of the host and deletes its network state. Its files remain.
func (h *Host) PowerOff() {
	l := h.lab
	l.tb.Helper()
	if h.parent == nil {
		return
	}
	if h.pid > 0 {
		_ = syscall.Kill(h.pid, syscall.SIGKILL) // it has exited already if the boot failed
	} else {
		_ = h.parent.Process.Kill() // likewise
	}
	_ = h.parent.Wait() // returns after all processes of the PID namespace have exited
	h.parent, h.pid = nil, 0
	l.ip("-n", l.prefix+h.Name, "link", "del", "eth0")
	l.ip("netns", "del", l.prefix+h.Name)
	for _, dir := range h.cgroups() {
		if !polltest.Within(time.Minute, func() bool { return removeCgroup(dir) == nil }) {
			l.tb.Errorf("delete the cgroups of %s: %v", h.Name, removeCgroup(dir))
		}
	}
}

// Reboot cuts the power and boots the host again.
func (h *Host) Reboot() {
	h.lab.tb.Helper()
	h.PowerOff()
	h.Boot()
}

// Shutdown runs `systemctl VERB`, such as reboot or poweroff, and waits until the host is off. It returns how long that took.
func (h *Host) Shutdown(verb string) time.Duration {
	tb := h.lab.tb
	tb.Helper()
	startedAt := time.Now()
	h.Sh("systemctl " + verb) // the shutdown may kill this command
	exited := func() bool {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", h.pid)) // missing after the exit
		return !strings.HasPrefix(string(name), "systemd")
	}
	if !polltest.Within(commandTimeout, exited) {
		tb.Fatalf("%s did not shut down", h.Name)
	}
	took := time.Since(startedAt)
	h.pid = 0 // another process may have that ID by now
	h.PowerOff()
	return took
}

// Path returns where the test host sees a file of the running host.
func (h *Host) Path(name string) string {
	return filepath.Join("/proc", strconv.Itoa(h.pid), "root", name)
}

// Write creates or replaces a file of the running host.
func (h *Host) Write(name, text string) {
	h.lab.tb.Helper()
	if err := os.WriteFile(h.Path(name), []byte(text), 0o600); err != nil {
		h.lab.tb.Fatal(err)
	}
}

// Sh runs a script with `bash -e` as root in /root. It returns the combined output and the exit code.
func (h *Host) Sh(script string) (string, int) {
	h.lab.tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := h.inCgroups(ctx, "session", "nsenter", "--target", strconv.Itoa(h.pid), "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup",
		"env", "--ignore-environment", "--chdir=/root", "HOME=/root", "LANG=C.UTF-8", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:"+h.lab.Share(),
		"bash", "-eo", "pipefail", "-c", script)
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		h.lab.tb.Fatalf("%s: %s: %v", h.Name, script, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// cgroups returns the host's cgroup in each hierarchy. With cgroups v1 they are below those of the test, whose limits still apply.
func (h *Host) cgroups() []string {
	h.lab.tb.Helper()
	const root = "/sys/fs/cgroup"
	name := h.lab.prefix + h.Name
	if _, err := os.Stat(filepath.Join(root, "cgroup.controllers")); err == nil {
		return []string{filepath.Join(root, name)}
	}
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		h.lab.tb.Fatal(err)
	}
	var dirs []string
	for line := range strings.Lines(string(own)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		hierarchy := strings.TrimPrefix(fields[1], "name=")
		if hierarchy == "" {
			hierarchy = "unified"
		}
		if _, err := os.Stat(filepath.Join(root, hierarchy)); err == nil {
			dirs = append(dirs, filepath.Join(root, hierarchy, fields[2], name))
		}
	}
	return dirs
}

// enterCgroups creates the cgroups in $CGROUPS and runs its arguments there. On cgroups v2 it uses the child $LEAF, because a cgroup
// with children cannot have processes.
const enterCgroups = `for group in $CGROUPS; do
	if [ ! -d "$group" ]; then
		mkdir "$group"
		[ ! -e "$group/cpuset.mems" ] || for file in cpuset.cpus cpuset.mems; do cat "$group/../$file" >"$group/$file" || :; done
	fi
	if [ -n "$LEAF" ] && [ -e "$group/cgroup.controllers" ]; then
		group=$group/$LEAF
		[ -d "$group" ] || mkdir "$group"
	fi
	echo $$ >"$group/cgroup.procs"
done
exec "$@"`

func (h *Host) inCgroups(ctx context.Context, leaf string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-ec", enterCgroups, "sh"}, args...)...) //nolint:gosec // the test's own command
	cmd.Env = append(os.Environ(), "LEAF="+leaf, "CGROUPS="+strings.Join(h.cgroups(), " "))
	return cmd
}

func removeCgroup(dir string) error {
	var all []string
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			all = append(all, path)
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, path := range slices.Backward(all) {
		err = errors.Join(err, syscall.Rmdir(path))
	}
	return err
}
