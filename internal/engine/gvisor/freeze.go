package gvisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"gvisor.dev/gvisor/runsc/boot/sentryapi"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/clock"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/dircache"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// A sentry counts nested pauses, and crashes on one resume too many. The engine therefore keeps the count at 0
// or 1, and records it in a file before and after each change. If the daemon dies in between, the file contains "unsure", which isFrozen
// resolves.
const (
	freezeStateFile = "standing"
	stateFrozen     = "still"
	stateUnknown    = "unsure"
)

const (
	// callPoll is the interval for polling whether a sentry has completed its other calls.
	callPoll = 50 * time.Millisecond
)

// Freeze stops a guest's processes. See engine.Freezer.
func (e *Engine) Freeze(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if !g.running() {
		return engine.NotRunning(id)
	}
	return e.freeze(ctx, g)
}

// Thaw implements engine.Engine.
func (e *Engine) Thaw(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if !g.running() {
		return engine.NotRunning(id)
	}
	if err := e.thaw(ctx, g); err != nil {
		return fmt.Errorf("thaw %s: %w", id, err)
	}
	return nil
}

// freeze pauses a guest unless it is frozen.
func (e *Engine) freeze(ctx context.Context, g *guest) error {
	still, err := e.isFrozen(ctx, g)
	if err != nil || still {
		return err
	}
	if err := e.recordFreezeState(g, stateUnknown); err != nil {
		return err
	}
	if err := e.call(ctx, g, sentryapi.ContMgrPause, nil); err != nil {
		return err
	}
	return e.recordFreezeState(g, stateFrozen)
}

// thaw resumes a guest if it is frozen.
func (e *Engine) thaw(ctx context.Context, g *guest) error {
	still, err := e.isFrozen(ctx, g)
	if err != nil || !still {
		return err
	}
	if err := e.expireSave(ctx, g); err != nil {
		return err
	}
	if err := e.recordFreezeState(g, stateUnknown); err != nil {
		return err
	}
	_ = e.call(ctx, g, clock.CallStart, nil) // sentries of earlier releases lack the call
	if err := e.call(ctx, g, sentryapi.ContMgrResume, nil); err != nil {
		return err
	}
	return e.recordFreezeState(g, "")
}

// isFrozen reports whether the guest is frozen. If the recorded state is "unsure", it queries the sentry.
func (e *Engine) isFrozen(ctx context.Context, g *guest) (bool, error) {
	raw, err := os.ReadFile(filepath.Join(g.bundle, freezeStateFile))
	switch {
	case errors.Is(err, os.ErrNotExist):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("read freeze state: %w", err)
	case string(raw) == stateFrozen:
		return true, nil
	}
	if err := e.awaitOtherCalls(ctx, g); err != nil {
		return false, err
	}
	var frozen bool
	if e.call(ctx, g, sentryproto.CallIsPaused, &frozen) != nil {
		if frozen, err = e.inferFrozen(ctx, g); err != nil {
			return false, err
		}
	}
	if !frozen {
		return false, e.recordFreezeState(g, "")
	}
	return true, e.recordFreezeState(g, stateFrozen)
}

// inferFrozen is for sentries of earlier releases, which lack sentryproto.CallIsPaused. It pauses and resumes the guest once, which completes any pause
// in flight. If all tasks are still stopped afterwards, the guest was frozen before.
func (e *Engine) inferFrozen(ctx context.Context, g *guest) (bool, error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), thawTimeout) // a pause without its resume would never be undone
	defer cancel()
	for _, method := range []string{sentryapi.ContMgrPause, sentryapi.ContMgrResume} {
		if err := e.call(ctx, g, method, nil); err != nil {
			return false, err
		}
	}
	var stacks string
	err := e.call(ctx, g, sentryapi.DebugStacks, &stacks)
	return allStopped([]byte(stacks)), err
}

// awaitOtherCalls waits until the sentry has completed the calls that their callers abandoned. A save in flight stops all tasks, and blocks
// pauses and resumes until it ends.
func (e *Engine) awaitOtherCalls(ctx context.Context, g *guest) error {
	for {
		var stacks string
		if err := e.call(ctx, g, sentryapi.DebugStacks, &stacks); err != nil || !servesOtherCalls(stacks) {
			return err
		}
		if !retry.Wait(ctx, callPoll) {
			return fmt.Errorf("%w: the sentry is still busy with an earlier call: %w", errdefs.ErrUnavailable, ctx.Err())
		}
	}
}

// allStopped reports whether all tasks in a sentry's stack dump are stopped. A resumed task stays in doStop briefly, but no longer waits
// there.
func allStopped(stacks []byte) bool {
	tasks := 0
	for goroutine := range bytes.SplitSeq(stacks, []byte("\n\n")) {
		if !bytes.Contains(goroutine, []byte("kernel.(*Task).run(")) {
			continue
		}
		tasks++
		if !bytes.Contains(goroutine, []byte("[sync.Cond.Wait")) || !bytes.Contains(goroutine, []byte("kernel.(*Task).doStop(")) {
			return false
		}
	}
	return tasks > 0
}

// recordFreezeState records the guest's freeze state. An empty text means that it is running.
func (e *Engine) recordFreezeState(g *guest, text string) error {
	err := g.writeFreezeState(text)
	if diskFull(err) && e.cfg.ReleaseSpace != nil {
		e.cfg.ReleaseSpace()
		return g.writeFreezeState(text)
	}
	return err
}

func (g *guest) writeFreezeState(text string) error {
	path := filepath.Join(g.bundle, freezeStateFile)
	var err error
	if text == "" {
		err = os.Remove(path)
	} else if err = os.WriteFile(path+".new", []byte(text), fileMode); err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil {
		return fmt.Errorf("record freeze state: %w", err)
	}
	return nil
}

// suspendDirCache disables or enables a sentry's directory cache. After a failure, the cache stays disabled until the next save.
func (e *Engine) suspendDirCache(ctx context.Context, g *guest, suspend bool) (released int) {
	_ = e.callWith(ctx, g, dircache.CallSuspend, &suspend, &released) // sentries of earlier releases have no cache
	return released
}
