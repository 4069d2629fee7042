package harness

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

type errorRecorder struct {
	testing.TB
	errors []string
}

func (r *errorRecorder) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func TestLeakCheckCountsOnlyTheLabsOwnProcesses(t *testing.T) {
	own, other := t.TempDir(), t.TempDir()
	start := func(name, dir string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "read line")
		cmd.Args[0], cmd.Env = name, []string{labMark + dir}
		if _, err := cmd.StdinPipe(); err != nil || cmd.Start() != nil {
			t.Fatalf("cannot start %s: %v", name, err)
		}
		t.Cleanup(func() { _ = cmd.Wait() }) // it is killed
		polltest.Until(t, name+" to run", func() bool { return belongsTo(cmd.Process.Pid, dir) })
		return cmd
	}
	leaked := start("cloister-tunnel", own)
	start("cloister-tunnel", other)
	start("sshd", own)

	r := &errorRecorder{TB: t}
	checkLeaks(r, 0, []string{own}, nil)
	if len(r.errors) != 1 || !strings.HasPrefix(r.errors[0], fmt.Sprintf("process %d ", leaked.Process.Pid)) {
		t.Errorf("errors %q; want one for process %d", r.errors, leaked.Process.Pid)
	}
	checkLeaks(t, time.Minute, []string{own}, nil) // the first check has killed it
}
