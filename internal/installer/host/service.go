package host

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// start starts or restarts the daemon and waits until it is ready. Sandboxes continue to run.
func (w *worker) start(ctx context.Context) error {
	if systemd.Available() {
		if !w.request.Colocated {
			ForgetLastRun() // the plan has checked the data
		}
		return w.restart(ctx)
	}
	cmd := exec.CommandContext(ctx, installer.BinaryPath, w.startArgs()...) //nolint:gosec // this binary
	cmd.Dir = "/"
	said, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	var last []string
	for lines := bufio.NewScanner(said); lines.Scan(); {
		text := strings.TrimSpace(lines.Text())
		if last = append(last, text); len(last) > 10 {
			last = last[1:]
		}
		if _, step, percent := strings.Cut(text, "%  "); percent {
			w.progress(step)
		}
	}
	if err := cmd.Wait(); err != nil {
		return errors.New(strings.TrimPrefix(strings.Join(last, "\n"), "cloister: "))
	}
	return nil
}

// startArgs returns the arguments that start the daemon on a host without systemd.
func (w *worker) startArgs() []string {
	args := []string{"run", "--detach", "--replace"}
	if w.request.Colocated {
		args = append(args, "--config", w.settingsFile())
	}
	return args
}

const (
	// socketTimeout is how long a running daemon may take to open its socket, and socketPollInterval the time between the checks.
	socketTimeout      = 2 * time.Minute
	socketPollInterval = 100 * time.Millisecond
)

// awaitDaemon waits while a process has locked the data directory but does not listen on its socket. That is a daemon that is starting or
// stopping, for example after an interrupted installation.
func (w *worker) awaitDaemon(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, socketTimeout)
	defer cancel()
	for first := true; w.lacksSocket(ctx) && retry.Wait(ctx, socketPollInterval); first = false {
		if first {
			w.progress("waiting for the daemon to start or stop")
		}
	}
}

func (w *worker) lacksSocket(ctx context.Context) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", datadir.SocketPath(w.cfg.DataDir))
	if err == nil {
		_ = conn.Close() // nothing was sent
		return false
	}
	_, held := datadir.HolderOf(w.cfg.DataDir)
	return held
}

// statusPollInterval is how often the unit's status is polled during a start.
const statusPollInterval = time.Second

// restart restarts the unit and reports the daemon's progress, because the first start can take minutes.
func (w *worker) restart(ctx context.Context) error {
	if h, held := datadir.HolderOf(w.cfg.DataDir); held && systemd.Of(ctx, h.PID) != w.unit() { // a manual start
		if out, err := exec.CommandContext(ctx, installer.BinaryPath, "down", "--data-dir", w.cfg.DataDir).CombinedOutput(); err != nil { //nolint:gosec // this binary
			return fmt.Errorf("%w: %s", err, out)
		}
	}
	cursor := systemd.Cursor(ctx)
	started := make(chan error, 1)
	go func() { started <- w.unit().Do(ctx, "restart") }()
	tick := time.NewTicker(statusPollInterval)
	defer tick.Stop()
	for {
		select {
		case err := <-started:
			if err == nil {
				return nil
			}
			return fmt.Errorf("%w\n%s", err, lastLines(w.unit().Log(ctx, cursor), 10))
		case <-tick.C:
		}
		if text := w.unit().Property(ctx, "StatusText"); text != "" {
			w.progress(text)
		}
	}
}

func lastLines(text string, n int) string {
	lines := strings.Split(text, "\n")
	return strings.Join(lines[max(len(lines)-n, 0):], "\n")
}
