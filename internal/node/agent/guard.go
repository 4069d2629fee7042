package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Guard records whether a paused sandbox can be recovered on another node. If it can, this node cannot rule out that it already was, and
// resumes it only with the server's permission.
func (a *Agent) Guard(ctx context.Context, req *agentv1.GuardRequest) (*agentv1.GuardResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx, opUpdate)
	}
	if err != nil {
		return nil, err
	}
	defer a.release(in)
	r := in.record()
	switch {
	case r.Generation != req.GetGeneration():
		return nil, otherGeneration(&r.Sandbox, req.GetGeneration())
	case r.State != types.StatePaused:
		return nil, errdefs.Conflictf("sandbox %s is %s, not paused", in.id, r.State)
	}
	if in.guardedGeneration.Store(r.Generation); r.Guarded == req.GetGuarded() {
		return &agentv1.GuardResponse{}, nil
	}
	r.Guarded = req.GetGuarded()
	if err := a.putDurable(ctx, in, r); err != nil {
		return nil, err
	}
	return &agentv1.GuardResponse{}, nil
}

func otherGeneration(s *types.Sandbox, want int64) error {
	return errdefs.Conflictf("sandbox %s has generation %d, not %d: another operation changed it", s.ID, s.Generation, want)
}

// checkGeneration rejects a command for another generation of the sandbox. Zero matches any generation.
func checkGeneration(s *types.Sandbox, want int64) error {
	if want > 0 && s.Generation != want {
		return otherGeneration(s, want)
	}
	return nil
}

// errGuarded is the error for resuming a guarded sandbox without the server's permission.
func errGuarded(r *journal.Record) error {
	return errdefs.Unavailablef("sandbox %s has replicas on other nodes, so only the server can resume it: send the request to the server", r.ID)
}
