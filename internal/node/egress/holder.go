package egress

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// holderName is argv[0] of the process that holds the firewall's interlock, so that `nft flush ruleset` opens nothing while no daemon runs.
// It reads no input from guests.
const holderName = "cloister-interlock"

// runHolder has the interlock's socket as an inherited file. Its standard input ends with the daemon. The directory in its arguments only
// identifies the node in a process list.
func runHolder(args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("%s: expected DIRECTORY TABLE, got %q", holderName, args)
	}
	_, _ = io.Copy(io.Discard, os.Stdin) // an error ends the input too
	return guestnet.AwaitInterlockObsolete(args[1])
}

// holder keeps that process running.
type holder struct {
	cfg Config

	mu     sync.Mutex
	input  io.Closer // of the running process, or nil
	failed bool
}

// run restarts the process if it exits, until ctx is done.
func (h *holder) run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			h.ensure(ctx)
		}
	}
}

// ensure starts the process unless it is running.
func (h *holder) ensure(ctx context.Context) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.input != nil {
		return
	}
	err := h.start()
	if err != nil && !h.failed {
		h.cfg.Log.WarnContext(ctx, "`nft flush ruleset` would lift the isolation of sandboxes while the daemon is stopped; retrying", slog.Any("err", err))
	}
	h.failed = err != nil
}

// start does nothing without an interlock. The caller holds mu.
func (h *holder) start() error {
	socket, err := h.cfg.Network.ShareInterlock()
	if socket == nil {
		return err
	}
	defer func() { _ = socket.Close() }()                        // the process has its own copy
	cmd := exec.Command(h.cfg.Program, h.cfg.Dir, socket.Name()) //nolint:gosec,noctx // this binary, which must outlive the daemon
	cmd.Args[0], cmd.Dir, cmd.Env, cmd.ExtraFiles = holderName, "/", []string{"GOMAXPROCS=1"}, []*os.File{socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("start %s: %w", holderName, err)
	}
	if err := h.cfg.Confine("interlock", cmd.Process.Pid); err != nil {
		return errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	h.input = input
	go func() {
		_ = cmd.Wait() // run starts another
		h.close()
	}()
	return nil
}

// close leaves the interlock to the process.
func (h *holder) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.input != nil {
		_ = h.input.Close() // nothing was written
		h.input = nil
	}
}
