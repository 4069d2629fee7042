package vmm

import (
	"context"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// MaxGrace is the longest grace period for a guest's shutdown.
const MaxGrace = time.Hour

// Command performs a lifecycle action on a VM and returns its state. Slow actions, such as a shutdown, continue in the background. grace is how
// long the guest has to shut down, and 0 stops it immediately. Errors: ErrNotFound, ErrConflict if the state does not allow the action,
// ErrExhausted, ErrUnsupported.
func (ms *Manager) Command(ctx context.Context, id types.VMID, action types.VMAction, grace time.Duration) (Info, error) {
	if grace < 0 || grace > MaxGrace {
		return Info{}, errdefs.Invalidf("grace of %v: expected 0s to %v", grace, MaxGrace)
	}
	m, err := ms.find(id)
	if err != nil {
		return Info{}, err
	}
	if err := m.command(ctx, action, grace); err != nil {
		return Info{}, err
	}
	return m.info(), nil
}

func (m *instance) command(ctx context.Context, action types.VMAction, grace time.Duration) error {
	release, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	rec, r := m.current()
	state := rec.Status.State
	if action == types.VMStop && rec.Interrupted { // its user wants it to stay off
		if err := m.update(func(r *record) { r.Interrupted = false }); err != nil {
			return err
		}
	}
	switch {
	case rec.Moving && (r != nil || action != types.VMStop):
		return errMoving(&rec)
	case rec.frozen() && (action == types.VMResume || action == types.VMReset || action == types.VMStart):
		return errFrozen(&rec)
	case rec.frozen() && action == types.VMPause: // so that it stays paused after the shortage
		return m.control(ctx, r, &rec, action)
	case action == types.VMStart && r == nil:
		return m.start(ctx)
	case action == types.VMStart && state == types.VMRunning, action == types.VMStop && r == nil, action == types.VMPause && state == types.VMPaused,
		action == types.VMResume && state == types.VMRunning:
		return nil // already in that state
	case action == types.VMRestart && r == nil:
		return m.start(ctx)
	case r == nil:
		return errdefs.Conflictf("VM %s is %s: start it first", rec.Name, state)
	case action == types.VMStart && rec.Ending != nil:
		return m.update(func(r *record) { r.Ending = &shutdown{By: r.Ending.By, Restart: true} }) // start it once it has stopped
	case action == types.VMStart:
		return errdefs.Conflictf("VM %s is %s: resume it", rec.Name, state)
	case action == types.VMStop, action == types.VMRestart:
		return m.beginShutdown(r, &rec, grace, action == types.VMRestart)
	case rec.Ending != nil:
		return errdefs.Conflictf("VM %s is shutting down", rec.Name)
	}
	return m.control(ctx, r, &rec, action)
}

// control performs an action that QEMU completes immediately. The caller holds opLock.
func (m *instance) control(ctx context.Context, r *qemuProcess, rec *record, action types.VMAction) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	var command string
	var next types.VMStatus
	switch action {
	case types.VMPause:
		command, next = "stop", status(types.VMPaused, "its vCPUs are paused")
	case types.VMResume:
		command, next = "cont", status(types.VMRunning, "resumed on request")
		if rec.Status.State == types.VMSuspended {
			command = "system_wakeup"
		}
		r.lastError.Store(nil)
		defer m.setClock()
	case types.VMReset:
		if err := r.client.Do(ctx, "system_reset", nil, nil); err != nil {
			return err
		}
		r.boot.restart() // before the response; QEMU's event may come later
		command, next = "cont", status(types.VMRunning, "reset on request")
	case types.VMStart, types.VMStop, types.VMRestart:
		fallthrough
	default:
		return errdefs.Invalidf("action %.40q: expected one of %q", action, types.VMActions())
	}
	if err := r.client.Do(ctx, command, nil, nil); err != nil {
		return err
	}
	return m.update(func(r *record) { r.Status = next })
}

// beginShutdown starts a shutdown, or changes the deadline of one in progress. The caller holds opLock.
func (m *instance) beginShutdown(r *qemuProcess, rec *record, grace time.Duration, again bool) error {
	begun := rec.Ending != nil
	err := m.update(func(r *record) {
		r.Ending = &shutdown{By: time.Now().Add(grace).UTC(), Restart: again}
		if !begun {
			r.Status = status(types.VMStopping, "the guest is shutting down")
		}
	})
	if err != nil {
		return err
	}
	if grace == 0 {
		r.exitReason.CompareAndSwap(&offRequested, &offImmediate)
	}
	if begun {
		r.signalDeadline()
		return nil
	}
	m.background(func(ctx context.Context) { m.driveShutdown(ctx, r) })
	return nil
}

// powerButtonInterval is how often the ACPI power button is pressed. A guest that is still booting ignores it.
const powerButtonInterval = 5 * time.Second

// driveShutdown requests a shutdown from the guest, and forces it after the deadline. follow records the exit.
func (m *instance) driveShutdown(ctx context.Context, r *qemuProcess) {
	tick := time.NewTicker(powerButtonInterval)
	defer tick.Stop()
	for {
		rec, now := m.current()
		if now != r || rec.Ending == nil {
			return
		}
		left := time.Until(rec.Ending.By)
		if left <= 0 {
			m.forceOff(ctx, r)
			return
		}
		m.pressPowerButton(ctx, r)
		timer := time.NewTimer(left)
		select {
		case <-ctx.Done():
		case <-r.done:
		case <-r.deadlineChanged:
		case <-tick.C:
		case <-timer.C:
		}
		timer.Stop()
		if ctx.Err() != nil {
			return
		}
	}
}

// pressPowerButton presses the ACPI power button. It resumes a paused VM first.
func (m *instance) pressPowerButton(ctx context.Context, r *qemuProcess) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	r.exitReason.CompareAndSwap(nil, &offRequested)
	for _, command := range []string{"cont", "system_powerdown"} {
		if err := r.client.Do(ctx, command, nil, nil); err != nil {
			m.log.DebugContext(ctx, "shutdown request not sent to the VM", slog.String("vm_id", string(m.id)), slog.Any("err", err))
		}
	}
}

func (m *instance) forceOff(ctx context.Context, r *qemuProcess) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	if !r.exitReason.CompareAndSwap(&offRequested, &offForced) {
		r.exitReason.CompareAndSwap(nil, &offImmediate)
	}
	r.quit(ctx)
	_ = r.client.Close() // if QEMU ignores quit, it is killed after the connection closes
}

func (r *qemuProcess) signalDeadline() {
	select {
	case r.deadlineChanged <- struct{}{}:
	default:
	}
}
