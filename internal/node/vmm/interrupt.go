package vmm

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// forceMargin is the time that Interrupt leaves for forcing off a guest that has not shut down.
const forceMargin = 3 * time.Second

// Interrupt shuts down all VMs by the deadline of ctx, and returns them. No VM starts until Continue, or until the next process has
// recovered. Both start again those that were running.
func (ms *Manager) Interrupt(ctx context.Context) (stopped []types.VMID) {
	ms.mu.Lock()
	ms.interrupted = true
	all := ms.all()
	ms.mu.Unlock()
	grace := MaxGrace
	if deadline, ok := ctx.Deadline(); ok {
		left := time.Until(deadline)
		grace = max(left-forceMargin, left/2)
	}
	by := time.Now().Add(grace)
	var mu sync.Mutex
	var each sync.WaitGroup
	for _, m := range all {
		each.Go(func() {
			r, err := m.interrupt(ctx, by)
			if err != nil {
				ms.log.WarnContext(ctx, "VM not shut down", slog.String("vm_id", string(m.id)), slog.Any("err", err))
			}
			if r != nil && m.awaitStop(ctx, r) {
				mu.Lock()
				defer mu.Unlock()
				stopped = append(stopped, m.id)
			}
		})
	}
	each.Wait()
	slices.Sort(stopped)
	return stopped
}

// interrupt starts the shutdown of a VM, and returns its process if there is one to wait for.
func (m *instance) interrupt(ctx context.Context, by time.Time) (*qemuProcess, error) {
	release, err := m.lock(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	rec, r := m.current()
	if r == nil || rec.Moving { // a moving guest must not run
		return nil, nil //nolint:nilnil // nothing to wait for
	}
	if rec.Ending != nil && rec.Ending.By.Before(by) {
		by = rec.Ending.By
	}
	again := rec.Interrupted || rec.Ending == nil || rec.Ending.Restart
	if err := m.update(func(r *record) { r.Interrupted = again }); err != nil {
		m.log.WarnContext(ctx, "VM may not start with its host", slog.String("vm_id", string(m.id)), slog.Any("err", err))
	}
	return r, m.beginShutdown(r, &rec, max(time.Until(by), time.Millisecond), false)
}

// awaitStop reports whether a process has exited and its exit is recorded before ctx is done.
func (m *instance) awaitStop(ctx context.Context, r *qemuProcess) bool {
	select {
	case <-r.done:
	case <-ctx.Done():
		return false
	}
	if release, err := m.lock(ctx); err == nil { // reap holds the lock until it has written the record
		release()
	}
	return true
}

// Continue lets VMs start again, and starts in the background those that Interrupt has shut down.
func (ms *Manager) Continue() {
	ms.mu.Lock()
	ms.interrupted = false
	all := ms.all()
	ms.mu.Unlock()
	for _, m := range all {
		if m.wasInterrupted() {
			ms.background(func(ctx context.Context) { m.autoStart(ctx, "after the shutdown of its host") })
		}
	}
}

func (m *instance) wasInterrupted() bool {
	rec, _ := m.current()
	return rec.Interrupted
}

// checkNotInterrupted returns ErrUnavailable between Interrupt and Continue.
func (ms *Manager) checkNotInterrupted() error {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.interrupted {
		return errdefs.Unavailablef("node %s is being evacuated, or its host is shutting down", ms.cfg.Node)
	}
	return nil
}
