package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// oomEventInterval is the minimum time between two OOM events of one sandbox, which can lose many processes per second.
const oomEventInterval = 10 * time.Second

// watchMemory reports the processes that are killed at the sandbox's memory limit, until its guest exits.
func (gs *guests) watchMemory(ctx context.Context, in *instance, incarnation int) {
	var last time.Time
	for suppressed := 0; ; {
		k, err := gs.engine.Killed(ctx, in.id)
		if err != nil || in.currentIncarnation() != incarnation {
			return // the goroutine that waits for the guest handles its exit
		}
		if k.Exhausted {
			gs.hooks.keepFiles(ctx, in, k)
			continue
		}
		in.addKill(k)
		if time.Since(last) < oomEventInterval {
			suppressed++
			continue
		}
		if err := gs.recordOOMKill(ctx, in, killedText(k, suppressed)); err != nil {
			gs.log.WarnContext(ctx, "killed process not reported", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		}
		last, suppressed = time.Now(), 0
	}
}

// killedText describes the killed process, the limit and the number of other kills since the last event.
func killedText(k engine.Killed, others int) string {
	const mib = 1 << 20
	what := fmt.Sprintf("%s (process %d, %d MiB)", k.Name, k.PID, k.MemoryBytes/mib)
	if k.PID == 0 {
		what = cmp.Or(k.Name, "a process")
	}
	text := fmt.Sprintf("out of memory: %s was killed: the limit of the sandbox is %d MiB", what, k.LimitBytes/mib)
	if others > 0 {
		text += fmt.Sprintf("; %d more were killed before it", others)
	}
	return text
}

// keepFiles pauses a sandbox that is out of memory and has no process left to kill. It saves only the files. If the pause fails, the host's
// kernel kills the sandbox when it needs more memory.
func (a *Agent) keepFiles(ctx context.Context, in *instance, k engine.Killed) {
	if in.lock(ctx, opPause) != nil {
		return // the node is shutting down; the next process is notified if the condition recurs
	}
	defer a.release(in)
	if r := in.record(); r.State != types.StateRunning || !in.alive() {
		return
	}
	reason := fmt.Sprintf("out of memory: files in memory use up the limit of %d MiB; the sandbox was paused with its files on disk", k.LimitBytes>>20)
	if err := a.saver.pause(ctx, in, types.CheckpointFiles, types.CauseOutOfMemory, reason); err != nil {
		a.log.WarnContext(ctx, "out-of-memory sandbox not paused", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
}

// recordOOMKill records an OOM event for a running or paused sandbox.
func (gs *guests) recordOOMKill(ctx context.Context, in *instance, text string) error {
	if err := in.lock(ctx, opUpdate); err != nil {
		return err
	}
	defer gs.release(in)
	r := in.record()
	if r.State != types.StateRunning && r.State != types.StatePaused {
		return nil
	}
	at := now()
	r.Append(journal.Line{Time: at, Level: "warn", Message: text})
	return gs.put(ctx, in, r, journal.Change{Type: "out_of_memory", Time: at, Message: text, Sandbox: r.Sandbox})
}
