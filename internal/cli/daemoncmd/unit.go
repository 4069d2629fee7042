package daemoncmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/installer/host"
)

// A unit always runs `cloister run`. A command that starts the unit listens on startSocket. `run` connects to it, receives an
// invocation, executes that, and sends its start events over the same connection.
const startSocket = "start.sock"

// mayInstall reports whether the host's main unit can run the daemon. It cannot if it belongs to another data directory.
func (dc commands) mayInstall(ctx context.Context, s *settings) bool {
	if !systemd.Available() || s.at.Unit == config.ProxyUnit || systemd.Unit(config.MainUnit).UnlessOwn() == "" {
		return false
	}
	main := config.Host{}.Main()
	_, unused := os.Stat(datadir.LockPath(main.DataDir))
	if s.at.Unit == config.MainUnit || !main.Fixed && unused != nil && !systemd.Unit(config.MainUnit).InUse(ctx) {
		return true
	}
	_, _ = fmt.Fprintf(dc.Err, "warning: this daemon will not start at boot, because %s belongs to %s\n", config.MainUnit, main.DataDir)
	return false
}

// checkService fails unless --service can install the main unit.
func (dc commands) checkService(ctx context.Context, s *settings) error {
	if !systemd.Available() {
		return &command.StateError{Err: fmt.Errorf("cannot install %s: systemd does not run on this host", config.MainUnit)}
	}
	if !dc.mayInstall(ctx, s) {
		return &command.StateError{Err: fmt.Errorf("cannot install %s for %s: the unit belongs to another daemon", config.MainUnit, s.DataDir)}
	}
	return nil
}

// installAndStart enables the main unit and starts it. After a failure, a unit that was not enabled before is disabled again.
func (dc commands) installAndStart(ctx context.Context, s *settings, in invocation) error {
	unit := systemd.Unit(config.MainUnit)
	enabled := unit.Enabled(ctx)
	if err := host.InstallService(ctx, s.Config); err != nil {
		return fmt.Errorf("install %s: %w; --no-service starts without it", unit, err)
	}
	err := dc.startUnit(ctx, unit, s.DataDir, in)
	switch {
	case enabled:
	case err != nil:
		return errors.Join(err, unit.Remove(context.WithoutCancel(ctx)))
	default:
		_, _ = fmt.Fprintf(dc.Err, "enabled %s, which starts Cloister at boot; --no-service opts out\n", unit)
	}
	return err
}

// startUnit has the unit run the invocation. After a failure it stops the unit, which would restart forever.
func (dc commands) startUnit(ctx context.Context, unit systemd.Unit, dataDir string, in invocation) error {
	if err := datadir.Prepare(dataDir); err != nil {
		return err
	}
	l, err := datadir.Listen(ctx, filepath.Join(dataDir, startSocket))
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }()
	if installed, same := host.ServiceBinary(); !same && installed != "" {
		_, _ = fmt.Fprintf(dc.Err, "warning: %s runs %s, which differs from this binary\n", unit, installed)
	}
	_, _ = fmt.Fprintf(dc.Err, "starting %s\n", unit)
	cursor := systemd.Cursor(ctx)
	_ = unit.Do(ctx, "reset-failed") // resets the start rate limit; fails for a unit that is not loaded
	started := make(chan error, 1)
	go func() {
		started <- unit.Do(ctx, "restart")
		time.AfterFunc(time.Second, func() { _ = l.Close() }) // a binary before 0.3 never connects
	}()
	connected := dc.handOver(ctx, l, in)
	if err = <-started; err == nil {
		if !connected {
			_, _ = fmt.Fprintf(dc.Err, "warning: %s started with its own settings, and ignored those of this command\n", unit)
		}
		return nil
	}
	interrupted := ctx.Err() != nil
	ctx = context.WithoutCancel(ctx)
	log := unit.Log(ctx, cursor)
	if stopErr := unit.Do(ctx, "stop"); stopErr != nil || interrupted {
		return errors.Join(stopErr, errInterrupted)
	}
	return explainFailure(err, log, "the journal of "+string(unit))
}

// handOver sends the invocation to the unit's process and shows its start events. It reports whether the process connected.
func (dc commands) handOver(ctx context.Context, l net.Listener, in invocation) bool {
	conn, err := l.Accept()
	if err != nil {
		return false
	}
	_ = l.Close() // a restart uses the stored settings
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if json.NewEncoder(conn).Encode(in) == nil {
		dc.follow(conn, in.onReady) // systemctl reports the result
	}
	return true
}

// takeOver replaces this process with the invocation of a command that is starting its unit. It returns nil if no command waits.
func (dc commands) takeOver(ctx context.Context, dataDir string) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(dataDir, startSocket))
	if err != nil {
		return nil // the usual case, as at boot
	}
	defer func() { _ = conn.Close() }()
	var in invocation
	if err := json.NewDecoder(conn).Decode(&in); err != nil {
		return fmt.Errorf("read from %s: %w", startSocket, err)
	}
	events, err := conn.(*net.UnixConn).File() //nolint:errcheck,forcetypeassert // a unix socket
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }()
	if _, err := unix.FcntlInt(events.Fd(), unix.F_SETFD, 0); err != nil {
		return fmt.Errorf("pass on %s: %w", startSocket, err)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	args := slices.Concat([]string{self}, in.Args, []string{"--" + daemon.EventsFlag + "=" + strconv.FormatUint(uint64(events.Fd()), 10)})
	return syscall.Exec(self, args, slices.Concat(dc.Environ, in.Environ)) //nolint:gosec // only root can listen in the data directory
}

// stop stops the daemon, and its unit so that systemd does not restart it. It returns what it stopped: a unit's name, "the daemon"
// or "".
func stop(ctx context.Context, s *settings, wait time.Duration) (string, error) {
	what, unit := "", unitOfDaemon(ctx, s)
	if unit.Active(ctx) {
		within, cancel := context.WithTimeout(ctx, wait)
		defer cancel()
		if err := unit.Do(within, "stop"); err != nil && within.Err() == nil {
			return "", err
		}
		what = string(unit)
	}
	stopped, err := datadir.StopHolder(ctx, s.DataDir, wait) // one outside the unit, or one that is too slow
	if stopped && what == "" {
		what = "the daemon"
	}
	return what, err
}

// unitOfDaemon returns the unit that runs the daemon, which may be an operator's own, or else the unit of its data directory.
func unitOfDaemon(ctx context.Context, s *settings) systemd.Unit {
	if h, held := datadir.HolderOf(s.DataDir); held {
		if unit := systemd.Of(ctx, h.PID); unit != "" {
			return unit.UnlessOwn()
		}
	}
	return s.unit()
}

// stopAndDisable is stop, and also disables the unit: a start on an empty data directory would create a new cluster.
func (dc commands) stopAndDisable(ctx context.Context, s *settings, wait time.Duration) error {
	units := []systemd.Unit{unitOfDaemon(ctx, s), s.unit()}
	if s.at.Unit == config.MainUnit {
		units = append(units, host.NFSUnit)
	}
	if _, err := stop(ctx, s, wait); err != nil {
		return err
	}
	for _, unit := range units {
		if !unit.InUse(ctx) {
			continue
		}
		if err := unit.Remove(ctx); err != nil {
			return err
		}
		_, _ = fmt.Fprintf(dc.Err, "disabled %s\n", unit)
	}
	if s.at.Unit == config.MainUnit {
		host.ForgetLastRun()
	}
	return nil
}
