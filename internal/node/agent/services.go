package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/services"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// servicesOf returns the commands that start a sandbox's services. A sandbox whose processes were restored needs none.
func (gs *guests) servicesOf(ctx context.Context, r *journal.Record) (commands []string, err error) {
	claimed := r.State == types.StateCreating && r.Ready // they were started in the warm pool
	if r.BuildID != "" || claimed || !recipe.HasServices(r.Guest.Env) || !gs.hasBooted(r) {
		return nil, nil
	}
	err = gs.images.Inspect(ctx, r.ImageDigest, func(t *tree.Tree) error {
		for _, s := range services.For(t, r.Engine, r.Guest.Env) {
			if s.Command != "" {
				commands = append(commands, s.Logged())
			}
		}
		return nil
	})
	if len(commands) > 0 && !runsSystemd(r) { // which has an empty /run
		commands = append([]string{services.RemovePIDFiles}, commands...)
	}
	return commands, err
}

// runsSystemd reports whether systemd is a sandbox's PID 1.
func runsSystemd(r *journal.Record) bool {
	return r.Engine.UsesSentry() && recipe.UsesSystemd(r.Guest.Env)
}

// hasBooted reports whether a sandbox that is being set up has started without saved memory.
func (gs *guests) hasBooted(r *journal.Record) bool {
	if r.State == types.StateResuming || r.State == types.StateMigrating {
		return !isLiveMove(r) && r.PausedKind != types.CheckpointMemory
	}
	from, err := gs.sourceOf(keyOf(r))
	return err == nil && from.Kind != types.CheckpointMemory
}
