package gvisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/ipc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

const (
	// prestartedPrefix starts the IDs of prestarted sentries. They are not valid sandbox IDs, so List skips them.
	prestartedPrefix = cgroup.PrestartedPrefix

	// prestartTTL is the maximum age of a prestarted sentry. Its counters run from its own start, and large values would confuse the guest.
	prestartTTL = time.Hour
)

// prestartedSentry is a prestarted sentry that is waiting for its assignment. It runs unprivileged in an empty network namespace, and is used
// for only one guest.
type prestartedSentry struct {
	id         types.SandboxID
	bundle     string
	cpus       int64     // fixed when the sentry starts
	created    time.Time // see prestartTTL
	sandbox    *sentryproto.Sentry
	proc       *process
	assignSock *net.UnixConn // the sentry exits when this is closed
}

// prestartPool is the pool of prestarted sentries.
type prestartPool struct {
	mu       sync.Mutex
	sentries []*prestartedSentry // the oldest first
}

// Prestart implements engine.Prestarter.
func (e *Engine) Prestart(ctx context.Context, milliCPU int64) error {
	e.discardStale(ctx)
	id := prestartedPrefix + types.NewSandboxID(types.NewNodeID())[len(prestartedPrefix):] // same length as a guest's ID, see cmdline.rename
	bundle := e.bundle(id)
	if err := os.Mkdir(bundle, dirMode); err != nil {
		return fmt.Errorf("create directory of %s: %w", id, err)
	}
	p, err := e.prestart(ctx, id, milliCPU)
	if err != nil {
		undo, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
		defer cancel()
		return errors.Join(fmt.Errorf("prestart a sentry: %w", err), e.cleanUp(undo, id))
	}
	e.pool.mu.Lock()
	e.pool.sentries = append(e.pool.sentries, p)
	e.pool.mu.Unlock()
	if err := e.launcher.setPrestartedServers(types.ScaleByCPUs(prestartedServers, runtime.GOMAXPROCS(0))); err != nil {
		return fmt.Errorf("prestart mount servers: %w", err)
	}
	return nil
}

// prestartedServers is the number of prestarted mount servers on a small host.
const prestartedServers = 2

func (e *Engine) prestart(ctx context.Context, id types.SandboxID, milliCPU int64) (*prestartedSentry, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = null.Close() }() // the sentry has a duplicate
	orders, theirs, err := ipc.Pair()
	if err != nil {
		return nil, err
	}
	defer func() { _ = theirs.Close() }() // as above
	// The assignment replaces everything in this spec except the CPU count.
	spec := engine.Spec{ID: id, Args: []string{"parked"}, Limits: types.Resources{MilliCPU: milliCPU, MemoryBytes: prestartMemory, DiskBytes: prestartMemory}}
	s := &startOp{e: e, prestarted: true, spec: spec, bundle: e.bundle(id), oci: ociSpec(spec, e.bundle(id)), version: moduleVersion()}
	s.configure()
	if err := s.createSentry(ctx, null, null, map[int]*os.File{sentryproto.AssignmentFile: theirs}); err != nil {
		_ = orders.Close() // the sentry exits
		if s.proc != nil {
			s.proc.killAndClose(ctx)
		}
		return nil, err
	}
	return &prestartedSentry{
		id: id, bundle: s.bundle, cpus: guestCPUs(milliCPU), created: time.Now(), sandbox: s.sandbox, proc: s.proc, assignSock: orders,
	}, nil
}

// prestartMemory is the memory limit of a sentry without a guest.
const prestartMemory = 64 << 20

// takePrestarted removes and returns the oldest prestarted sentry with the given CPU count, or nil.
func (e *Engine) takePrestarted(cpus int64) *prestartedSentry {
	e.pool.mu.Lock()
	defer e.pool.mu.Unlock()
	i := slices.IndexFunc(e.pool.sentries, func(p *prestartedSentry) bool { return p.cpus == cpus && !p.stale() })
	if i < 0 {
		return nil
	}
	found := e.pool.sentries[i]
	e.pool.sentries = slices.Delete(e.pool.sentries, i, i+1)
	return found
}

// discardStale stops the prestarted sentries that are too old or have exited.
func (e *Engine) discardStale(ctx context.Context) {
	var stale []*prestartedSentry
	e.pool.mu.Lock()
	e.pool.sentries = slices.DeleteFunc(e.pool.sentries, func(p *prestartedSentry) bool {
		old := p.stale()
		if old {
			stale = append(stale, p)
		}
		return old
	})
	e.pool.mu.Unlock()
	for _, p := range stale {
		e.discardPrestarted(ctx, p)
	}
}

func (p *prestartedSentry) stale() bool { return time.Since(p.created) > prestartTTL || p.proc.Ended() }

// Prestarted implements engine.Prestarter.
func (e *Engine) Prestarted(milliCPU int64) (n int) {
	e.pool.mu.Lock()
	defer e.pool.mu.Unlock()
	for _, p := range e.pool.sentries {
		if milliCPU == 0 || p.cpus == guestCPUs(milliCPU) && !p.stale() {
			n++
		}
	}
	return n
}

// PrestartedBytes implements engine.Prestarter.
func (e *Engine) PrestartedBytes() (sum int64) {
	e.pool.mu.Lock()
	all := slices.Clone(e.pool.sentries)
	e.pool.mu.Unlock()
	for _, p := range all {
		sum += e.cgroups.Usage(p.id).MemoryBytes
	}
	return sum
}

// StopPrestarted implements engine.Prestarter.
func (e *Engine) StopPrestarted(ctx context.Context) {
	e.pool.mu.Lock()
	all := e.pool.sentries
	e.pool.sentries = nil
	e.pool.mu.Unlock()
	_ = e.launcher.setPrestartedServers(0) // if the launcher has exited, so have they
	for _, p := range all {
		e.discardPrestarted(ctx, p)
	}
}

// discardPrestarted stops a prestarted sentry and cleans up. If that fails, the next daemon retries.
func (e *Engine) discardPrestarted(ctx context.Context, p *prestartedSentry) {
	undo, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	_ = p.assignSock.Close() // the sentry exits
	p.proc.killAndClose(undo)
	if err := e.cleanUp(undo, p.id); err != nil {
		e.log.LogAttrs(ctx, slog.LevelWarn, "cannot clean up prestarted sentry", slog.String("name", string(p.id)), slog.Any("err", err))
	}
}

// cleanUpPrestarted cleans up after the prestarted sentries of an earlier daemon, which exited with it.
func (e *Engine) cleanUpPrestarted(ctx context.Context) error {
	entries, err := os.ReadDir(e.cfg.Root)
	if err != nil {
		return fmt.Errorf("list prestarted sentries: %w", err)
	}
	var errs []error
	for _, entry := range entries { // directories, and the sockets of sentries that were being assigned
		name := strings.TrimSuffix(strings.TrimPrefix(entry.Name(), "runsc-"), ".sock")
		if strings.HasPrefix(name, prestartedPrefix) {
			errs = append(errs, e.cleanUp(ctx, types.SandboxID(name)))
		}
	}
	return errors.Join(errs...)
}
