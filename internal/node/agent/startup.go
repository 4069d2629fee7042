package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// readyWait limits how long a boot waits for its ready command. It leaves time for the rest of a create.
const readyWait = 40 * time.Second

// waitsForProcesses reports whether a create has to wait for services or a ready command, which takes longer than the claim of a warm
// sandbox may.
func (o *createSpec) waitsForProcesses() bool {
	return o.from.Kind != types.CheckpointMemory && (recipe.HasServices(o.guest.Env) || builder.HasReadyCommand(o.guest.Startup))
}

// prestartsProcesses reports whether warm sandboxes should start the processes of a template with these settings. They do not run what a
// user has saved in a snapshot. A gVisor sandbox that boots with services gives them the request's variables.
func (o *createSpec) prestartsProcesses(template *types.GuestSettings) bool {
	services := recipe.HasServices(template.Env)
	return o.pool.Checkpoint == "" && services == recipe.HasServices(o.guest.Env) &&
		(builder.HasReadyCommand(template.Startup) || services && !o.engine.UsesSentry())
}

// startAndInit starts a sandbox's guest, sends it its settings, and runs its start command. The caller cleans up after an error.
//
// Preconditions: the caller holds in.op, and there is no guest.
func (gs *guests) startAndInit(ctx context.Context, in *instance, background bool) error {
	err := gs.start(ctx, in, background, func(ctx context.Context, g *guestConn) error { return gs.initGuest(ctx, in, g) })
	if err != nil {
		return err
	}
	return gs.runStartup(ctx, in) // without the start slot, which a slow ready command would block
}

// runStartup runs the start and ready commands of a sandbox that has booted. A failure fails a create from an image. A sandbox with saved
// files starts regardless, so that its user can reach them, and so does one that is only slow.
//
// Preconditions: the caller holds in.op, and the guest agent has its settings.
func (gs *guests) runStartup(ctx context.Context, in *instance) (err error) {
	r := in.record()
	if r.Guest.Startup == nil || !gs.hasBooted(&r) {
		return nil
	}
	token := ""
	if r.Secure {
		if token, err = gs.token(&r); err != nil {
			return err
		}
	}
	ctx, done := in.interruptible(ctx)
	defer done()
	limited, cancel := context.WithTimeoutCause(ctx, readyWait, errdefs.Unavailablef("the ready command has not succeeded within %v", readyWait))
	defer cancel()
	dial := func(ctx context.Context) (net.Conn, error) { return gs.dialAgent(ctx, in) }
	if err = builder.RunStartup(limited, dial, token, r.Guest.Startup); err == nil {
		return nil
	}
	fromImage := r.State == types.StateCreating && r.Source == ""
	if ctx.Err() != nil || r.Warm || fromImage && limited.Err() == nil {
		return fmt.Errorf("start the processes of sandbox %s: %w", in.id, err)
	}
	gs.log.WarnContext(ctx, "sandbox is not ready after its start command", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	r = in.record()
	r.Append(journal.Line{Time: now(), Level: "warn", Message: fmt.Sprintf("the template's processes are not ready: %.*s", maxReasonBytes, err.Error())})
	in.set(&r) // the caller's next change stores it
	return nil
}
