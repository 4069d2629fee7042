package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// leakTimeout is how long a process may take to exit after a purge.
const leakTimeout = 30 * time.Second

// checkLeaks fails the test if a process of Cloister has outlived the purge of the lab's hosts.
func (l *Lab) checkLeaks() {
	var dirs []string
	for _, m := range l.machines {
		dirs = append(dirs, m.Dir)
	}
	namespaces, _ := filepath.Glob(filepath.Join(netnsDir, l.prefix+"*")) // the pattern is valid
	checkLeaks(l.tb, leakTimeout, dirs, namespaces)
}

// checkLeaks waits until no process of Cloister belongs to one of the hosts' directories or network namespaces. It kills those that remain
// after the timeout, so that they cannot disturb later tests.
func checkLeaks(tb testing.TB, timeout time.Duration, dirs, namespaces []string) {
	tb.Helper()
	var left map[int]string
	if polltest.Within(timeout, func() bool { left = leakedProcesses(dirs, namespaces); return len(left) == 0 }) {
		return
	}
	for pid, command := range left {
		tb.Errorf("process %d still runs %s after the purge: %.300s", pid, timeout, command)
		killAll([]int{pid}, syscall.SIGKILL)
	}
}

// leakedProcesses returns command lines by PID. It omits other programs, such as the servers that a test has started itself.
func leakedProcesses(dirs, namespaces []string) map[int]string {
	left := map[int]string{}
	all, _ := procfs.AllProcs() // tests need /proc anyway
	for _, p := range all {
		args, _ := p.CmdLine() // empty if it has exited
		if len(args) == 0 || !isCloister(args[0]) {
			continue
		}
		if slices.ContainsFunc(dirs, func(dir string) bool { return belongsTo(p.PID, dir) }) ||
			slices.ContainsFunc(namespaces, func(path string) bool { return isInNamespace(p.PID, path) }) {
			left[p.PID] = strings.Join(args, " ")
		}
	}
	return left
}

// isCloister reports whether a program is the daemon, one of its helpers, a sentry or a VM.
func isCloister(program string) bool {
	name := filepath.Base(program)
	return strings.HasPrefix(name, "cloister") || strings.HasPrefix(name, "runsc") || strings.HasPrefix(name, "qemu-system")
}

func isInNamespace(pid int, path string) bool {
	its, err1 := os.Stat(fmt.Sprintf("/proc/%d/ns/net", pid))
	namespace, err2 := os.Stat(path)
	return err1 == nil && err2 == nil && os.SameFile(its, namespace)
}
