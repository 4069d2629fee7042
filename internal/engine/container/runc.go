package container

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	runcPIDFile = stageDir + "/pid"
	runcLog     = stageDir + "/log"
	runcState   = stageDir + "/state"
	runcTimeout = time.Minute
)

// run starts a container from the calling thread's stageDir, and returns its first process. That becomes a child of this process.
func (r Runc) run(ctx context.Context, id types.SandboxID, spec *specs.Spec) (pid int, err error) {
	raw, err := json.Marshal(spec)
	if err != nil {
		return 0, fmt.Errorf("encode spec: %w", err)
	}
	if err := os.WriteFile(stageDir+"/config.json", raw, fileMode); err != nil {
		return 0, err
	}
	// A killed runc would leave a child that nothing reaps, so a start is not canceled here.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), runcTimeout)
	defer cancel()
	// The guest inherits the standard streams, so they are /dev/null.
	cmd := exec.CommandContext(ctx, r.Path, "--root", runcState, "--log", runcLog, "--log-format", "json", //nolint:gosec // our own arguments
		"run", "--detach", "--pid-file", runcPIDFile, "--bundle", stageDir, string(id))
	cmd.Env, cmd.Dir, cmd.SysProcAttr = []string{}, "/", &syscall.SysProcAttr{Setsid: true} // runc acts on the daemon's NOTIFY_SOCKET
	done, err := adoptOrphans()
	if err != nil {
		return 0, err
	}
	err = cmd.Run()
	done()
	if err != nil {
		return 0, runcError(err)
	}
	if raw, err = os.ReadFile(runcPIDFile); err != nil {
		return 0, err
	}
	return strconv.Atoi(string(bytes.TrimSpace(raw)))
}

// runcError returns the last error in runc's log.
func runcError(exit error) error {
	raw, _ := os.ReadFile(runcLog) // without it, only the exit status is known
	message := exit.Error()
	for line := range bytes.Lines(raw) {
		var entry struct {
			Level string `json:"level"`
			Text  string `json:"msg"`
		}
		if json.Unmarshal(line, &entry) == nil && entry.Level == "error" {
			message = entry.Text
		}
	}
	if _, cause, ok := strings.Cut(message, ": exec: "); ok {
		return errdefs.Invalidf("its first process cannot be started: %.300s", cause)
	}
	return errdefs.Unavailablef("runc: %.500s", message)
}

// subreaper counts the runc processes of this process.
//
//nolint:gochecknoglobals // it mirrors an attribute of the process
var subreaper struct {
	sync.Mutex
	users int
}

// adoptOrphans makes this process a subreaper until done is called. It is none otherwise, because nothing would reap other orphans.
func adoptOrphans() (done func(), err error) {
	subreaper.Lock()
	defer subreaper.Unlock()
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become a subreaper: %w", err)
	}
	subreaper.users++
	return func() {
		subreaper.Lock()
		defer subreaper.Unlock()
		if subreaper.users--; subreaper.users == 0 {
			_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0) // it has just succeeded
		}
	}, nil
}
