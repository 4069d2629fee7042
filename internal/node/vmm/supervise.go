package vmm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
)

// handleEvent handles QEMU's events. It only triggers a status query, so events need no queue.
func (r *qemuProcess) handleEvent(e qmp.Event) {
	switch e.Name {
	case "BLOCK_IO_ERROR":
		var what struct {
			Full   bool   `json:"nospace"`
			Reason string `json:"reason"`
		}
		_ = json.Unmarshal(e.Data, &what) // on failure the reason stays empty
		text := "its disk cannot be written: " + what.Reason
		if what.Full {
			text = "the disk of its node is full: free some space, then resume it"
		}
		r.lastError.Store(&text)
	case "RESET":
		r.agent.up.Store(false)
		r.boot.restart()
	case "STOP", "RESUME", "SHUTDOWN", "SUSPEND", "SUSPEND_DISK", "WAKEUP", "GUEST_PANICKED":
	default:
		return
	}
	r.requestStatus()
}

func (r *qemuProcess) requestStatus() {
	select {
	case r.stateChanged <- struct{}{}:
	default: // a query is already pending
	}
}

// begin starts supervising a QEMU process. The caller holds opLock.
func (m *instance) begin(r *qemuProcess) {
	r.boot.restart()
	m.mu.Lock()
	m.run = r
	m.mu.Unlock()
	r.requestStatus()
	m.background(func(ctx context.Context) { m.supervise(ctx, r) })
}

// supervise tracks a VM's state until its QEMU exits or this process detaches from it.
func (m *instance) supervise(ctx context.Context, r *qemuProcess) {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	m.background(func(context.Context) { r.agent.watch(watching, m.probeAgent) })
	m.background(func(context.Context) { m.learnAddresses(watching, r) })
	m.background(func(context.Context) { m.watchBoot(watching, r) })
	m.background(func(context.Context) { m.sampleUsage(watching, r) })
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.done:
			return
		case <-r.client.Done():
			m.handleExit(ctx, r)
			return
		case <-r.stateChanged:
			if err := m.observe(ctx, r); err != nil && ctx.Err() == nil {
				m.log.DebugContext(ctx, "VM status query failed", slog.String("vm_id", string(m.id)), slog.Any("err", err))
			}
		}
	}
}

// handleExit cleans up after QEMU has exited, unless an operation has already done so.
func (m *instance) handleExit(ctx context.Context, r *qemuProcess) {
	release, err := m.lock(ctx)
	if err != nil {
		return // the VM was removed, or the next process cleans up
	}
	defer release()
	if _, now := m.current(); now != r || ctx.Err() != nil {
		return
	}
	rec, _ := m.current()
	if err := m.reap(ctx, r); err != nil {
		m.log.ErrorContext(ctx, "VM resources not fully released", slog.String("vm_id", string(m.id)), slog.Any("err", err))
		return
	}
	if rec.Ending != nil && rec.Ending.Restart {
		m.background(func(ctx context.Context) { m.autoStart(ctx, "again") })
	}
}

// observe queries the VM's state from QEMU and records any change.
func (m *instance) observe(ctx context.Context, r *qemuProcess) error {
	release, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	rec, now := m.current()
	if now != r || rec.Moving { // a moving VM stays paused until Settle
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	var output struct {
		Status string `json:"status"`
	}
	if err := r.client.Do(ctx, "query-status", nil, &output); err != nil {
		return err
	}
	next := types.VMStatus{State: types.VMRunning, Reason: "it resumed on its own"}
	switch output.Status {
	case "running":
		if rec.Ending != nil || rec.Status.State == types.VMRunning {
			return nil
		}
	case "paused", "prelaunch", "finish-migrate", "postmigrate":
		if rec.frozen() {
			return nil
		}
		next = types.VMStatus{State: types.VMPaused, Reason: "its vCPUs are paused"}
	case "io-error":
		next = types.VMStatus{State: types.VMPaused, Reason: "its disk cannot be written"}
		if text := r.lastError.Load(); text != nil {
			next.Reason = *text
		}
	case "suspended":
		next = types.VMStatus{State: types.VMSuspended, Reason: "the guest is suspended: resume the VM to wake it"}
	case "shutdown":
		r.exitReason.CompareAndSwap(nil, &offByGuest)
		r.quit(ctx)
		return nil
	default:
		text := "QEMU reports the state " + strings.ToValidUTF8(output.Status, "")
		r.lastError.Store(&text)
		r.quit(ctx)
		return nil
	}
	if next.State == rec.Status.State && next.Reason == rec.Status.Reason {
		return nil
	}
	next.Since = time.Now().UTC()
	return m.update(func(r *record) { r.Status = next })
}

// quit makes QEMU exit. If it does not, reap kills it.
func (r *qemuProcess) quit(ctx context.Context) {
	_ = r.client.Do(ctx, "quit", nil, nil) // QEMU may exit before it responds
}

// exitTimeout is how long QEMU may take to exit once it has stopped responding.
const exitTimeout = 10 * time.Second

// reap waits for QEMU to exit after quit or a lost connection, and frees the VM's resources. The caller holds opLock.
func (m *instance) reap(ctx context.Context, r *qemuProcess) error {
	defer m.prioritize(engine.GuestStopped)()
	ctx = context.WithoutCancel(ctx)
	how := r.await()
	next := status(types.VMStopped, "")
	if why := r.exitReason.Load(); why != nil {
		if next.Reason = *why; m.wasInterrupted() {
			next.Cause, next.Reason = types.CauseShutdown, types.ReasonVMInterrupted+" or being evacuated, so "+next.Reason
		}
	} else {
		next = status(types.VMCrashed, how)
	}
	r.disconnect()
	m.mu.Lock()
	m.run = nil
	m.mu.Unlock()
	close(r.done)
	return m.clear(ctx, next)
}

// await waits for the process, and describes how it exited.
func (r *qemuProcess) await() string {
	how := "QEMU exited"
	if !awaitExit(r.pidfd, exitTimeout) {
		_ = unix.PidfdSendSignal(r.pidfd, unix.SIGKILL, nil, 0) // it may have exited
		how = "QEMU stopped responding and was killed"
		awaitExit(r.pidfd, exitTimeout)
	}
	if r.process != nil {
		if state, err := r.process.Wait(); err == nil && !state.Success() {
			how = fmt.Sprintf("QEMU exited (%s)", state)
		}
	}
	if r.process == nil {
		how += "; the exit status is unknown because an earlier daemon started it"
	}
	if text := r.output.String(); text != "" {
		how += ": " + text
	}
	if text := r.lastError.Load(); text != nil {
		how += "; " + *text
	}
	return how
}

// awaitExit reports whether a process exits within the timeout.
func awaitExit(pidfd int, timeout time.Duration) bool {
	until := time.Now().Add(timeout)
	for {
		left := time.Until(until)
		if left <= 0 {
			return false
		}
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, int(left.Milliseconds())+1) //nolint:gosec // a descriptor
		if n > 0 {
			return true
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return true
		}
	}
}

// clear frees the runtime resources of a VM that is not running.
func (m *instance) clear(ctx context.Context, next types.VMStatus) error {
	rec, _ := m.current()
	if err := m.cfg.Cgroups.Remove(ctx, string(m.id)); err != nil {
		return err // some of its processes may still be running
	}
	m.memory.set(m.id, 0)
	err := m.cfg.Networks.Release(ctx, types.SandboxID(m.id))
	if roomErr := m.cfg.Capacity.Adjust(ctx, types.Resources{}.Sub(running(&rec.VM))); roomErr != nil {
		return roomErr
	}
	token := ""
	if m.hasMemory() { // the restored guest agent requires the same token
		token = rec.AgentToken
	}
	if changeErr := m.update(func(r *record) { r.Started, r.Network, r.Ending, r.AgentToken, r.Status = false, nil, nil, token, next }); changeErr != nil {
		return changeErr
	}
	return err
}

// detach disconnects from a VM and leaves it running for the next process.
func (m *instance) detach() {
	m.mu.Lock()
	r := m.run
	m.mu.Unlock()
	if r != nil {
		r.disconnect()
	}
}
