package daemon

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
)

// process has what outlives a run of the roles: the lock, the log, and the listening sockets between two runs. It builds new roles when a
// second server joins, and when its successor has failed.
type process struct {
	Options
	// settings are as configured. Roles use environment.cfg instead.
	settings *config.Config
	log      *slog.Logger
	ownLog   daemonlog.Source
	systemd  systemdNotifier
	lock     *datadir.Lock
	// sockets are the listening sockets for the next run, from the predecessor or from a failed succession.
	sockets handover.Files
	// replicationErr is why the last attempt to replicate the store failed.
	replicationErr error
	// finishing counts the runs that only serve their remaining connections.
	finishing sync.WaitGroup
	// stopsFirst is set if a transient unit stops the daemon at a shutdown.
	stopsFirst atomic.Bool
	// reloading is held during a reload.
	reloading sync.Mutex
	// envKeyMu serializes the creation of the key of `cloister env`.
	envKeyMu sync.Mutex
}

func newProcess(cfg *config.Config, opt Options) (*process, error) {
	log, ownLog, err := openLog(telemetry.Logging{Writer: opt.LogTo, Level: cfg.LogLevel, Format: cfg.LogFormat})
	if err != nil {
		return nil, err
	}
	return &process{Options: opt, settings: cfg, log: log, ownLog: ownLog, systemd: systemdNotifier{log, opt.Predecessor}}, nil
}

// Run runs the roles until ctx is done. Sandboxes outlive it. It returns ErrConflict if the data directory is in use or belongs to another
// role.
func Run(ctx context.Context, cfg *config.Config, opt Options) error {
	if err := opt.Roles.Check(cfg); err != nil {
		return err
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP) // it must not kill a daemon that is starting or finishing
	p, err := newProcess(cfg, opt)
	if err != nil {
		return err
	}
	if err := p.acquire(ctx); err != nil {
		return err
	}
	defer p.release()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for ; ; p.Notify = nil { // the caller follows only the first start
		if again, err := p.runOnce(ctx); !again {
			return err
		}
	}
}

// acquire locks the data directory, or takes it and the sockets over from the predecessor.
func (p *process) acquire(ctx context.Context) (err error) {
	if p.Predecessor == nil {
		p.lock, err = datadir.Acquire(ctx, p.settings.DataDir, p.Version)
		return err
	}
	if err := p.Predecessor.Await(); err != nil {
		return err
	}
	p.sockets = p.Predecessor.Listeners
	p.lock, err = datadir.Adopt(p.Predecessor.Lock, p.settings.DataDir, p.Version)
	return err
}

// release unlocks the data directory, unless the predecessor takes it back, and waits for the remaining connections.
func (p *process) release() {
	if !p.Predecessor.Waits() {
		p.lock.Release()
	}
	p.finishing.Wait()
}

// runOnce builds the roles and runs them until they stop. It reports whether the process must run new ones.
func (p *process) runOnce(ctx context.Context) (again bool, err error) {
	rs := p.newRoles()
	err = rs.run(ctx)
	if s := rs.listeners.leaving.Load(); s != nil {
		if err != nil {
			p.log.WarnContext(ctx, "the stop for a reload was not orderly", slog.Any("err", err))
		}
		p.finishing.Go(func() { rs.finish(ctx) })
		return p.handOver(ctx, s), nil
	}
	if err != nil || ctx.Err() != nil {
		return false, err
	}
	if p.replicationErr = rs.replicate(ctx); p.replicationErr != nil {
		p.log.ErrorContext(ctx, "cannot replicate the store; this server remains the only one", slog.Any("err", p.replicationErr))
	}
	return true, nil
}

// newRoles returns roles that are not built yet. They take the process's sockets.
func (p *process) newRoles() *roles {
	rs := &roles{listeners: newListeners(p.settings.DataDir, p.sockets, p.log), startedAt: time.Now()}
	rs.process, rs.cfg, rs.metrics, p.sockets = p, withReachableURLs(p.settings), telemetry.NewRegistry(), nil
	notify := p.Notify
	rs.notify = func(e Event) {
		if p.systemd.progress(e); notify != nil {
			notify(e)
		}
	}
	rs.binaries = guestBinaries{dir: rs.path("node", "bin"), notify: rs.notify}
	return rs
}
