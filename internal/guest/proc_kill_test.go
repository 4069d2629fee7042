package guest

import (
	"bufio"
	"io"
	"os"
	"syscall"
	"testing"
	"time"
)

// TestKillSucceedsBeforeASlowExit kills a process that is not reaped in time, as on a busy node. The kill must succeed, and must still reach
// the job in another process group of the session.
func TestKillSucceedsBeforeASlowExit(t *testing.T) {
	output, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = output.Close() }()
	idle := newReaper(false) // it does not run
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{w.Fd(), w.Fd(), w.Fd()}, Sys: &syscall.SysProcAttr{Setsid: true}}
	pid, err := idle.start("/bin/bash", []string{"bash", "-c", "set -m; (echo; exec sleep 60) & wait"}, attr, func(int, syscall.WaitStatus) {})
	if _ = w.Close(); err != nil {
		t.Fatal(err)
	}
	defer idle.collect()
	defer killSession(pid)
	lines := bufio.NewReader(output)
	if _, err := lines.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := (&proc{pid: pid}).kill(idle); err != nil {
		t.Errorf("kill: %v", err)
	}
	if err := output.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(lines); err != nil {
		t.Errorf("the job still has its output open: %v", err)
	}
}
