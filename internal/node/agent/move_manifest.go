package agent

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// moveManifestOf returns the metadata that another node needs, in addition to the guest or checkpoint, to take over a sandbox.
func (rg *registry) moveManifestOf(r journal.Record) (*agentv1.Parcel, error) {
	var saved *agentv1.Checkpoint
	if !isLiveMove(&r) {
		m, err := rg.saves.Get(r.Checkpoint)
		if err != nil {
			return nil, err
		}
		saved = toWireCheckpoint(&m)
	}
	var left *durationpb.Duration
	if r.WasRunning && !r.EndAt.IsZero() {
		left = durationpb.New(r.EndAt.Sub(now()))
	}
	return &agentv1.Parcel{
		Left: left, Sandbox: wire.SandboxToWire(&r.Sandbox), ImageDigest: r.ImageDigest, Checkpoint: saved,
		Guest: wire.GuestToWire(r.Guest), Resolvers: resolversToWire(r.Resolvers),
		TokenOf: string(r.TokenOf), IdempotencyKey: r.IdempotencyKey, Source: r.Source, Ancestors: r.Ancestors, Running: r.WasRunning,
	}, nil
}

// fromMoveManifest builds the record of an incoming sandbox. This node owns the sandbox only after Arrive.
func (mv *mover) fromMoveManifest(p *agentv1.Parcel, generation int64) (*journal.Record, error) {
	b, c := p.GetSandbox(), p.GetCheckpoint()
	s, err := wire.SandboxFromWire(mv.node, b)
	if err != nil {
		return nil, err
	}
	r := &journal.Record{
		Sandbox: s, Guest: wire.GuestFromWire(p.GetGuest()), TokenOf: types.SandboxID(p.GetTokenOf()), Resolvers: resolversFromWire(p.GetResolvers()),
		IdempotencyKey: p.GetIdempotencyKey(), Source: p.GetSource(), Ancestors: p.GetAncestors(), WasRunning: p.GetRunning(),
	}
	r.AutoPauseKind = wire.CheckpointKind(b.GetAutoPauseKind())
	r.State, r.Received, r.Generation, r.Deadline = types.StateMigrating, true, generation, now().Add(r.Resources.SaveTimeout(moveDeadline))
	r.Reason, r.EndedAt, r.Damaged = "", time.Time{}, false // a transfer verifies the checkpoint
	if r.Cause == types.CauseLowMemory {                    // that was the other node
		r.Cause = types.CauseMove
	}
	r.NeedsPoint, r.RecoveryPoint = r.WasRunning && r.RecoveryPoint.Exists(), types.RecoveryPoint{}
	if left := p.GetLeft(); left != nil {
		r.EndAt = now().Add(left.AsDuration())
	}
	r.Clock = mv.clock.reading()
	r.Checkpoint, r.ImageDigest = c.GetId(), p.GetImageDigest()
	r.PausedKind, r.PausedBytes = wire.CheckpointKind(c.GetKind()), c.GetBytes()
	if r.PausedAt.IsZero() && c != nil {
		r.PausedAt = now()
	}
	return r, checkReceived(r, b.GetGeneration(), c)
}

// checkReceived validates the record of an incoming sandbox.
func checkReceived(r *journal.Record, was int64, c *agentv1.Checkpoint) error {
	if _, err := types.ParseSandboxID(string(r.ID)); err != nil {
		return err
	}
	if r.WasRunning != (c == nil) {
		return errdefs.Invalidf("sandbox %s, running: %t, with checkpoint %.80q: a running sandbox must move without a checkpoint, and a paused one with a checkpoint",
			r.ID, r.WasRunning, r.Checkpoint)
	}
	if !r.WasRunning {
		if err := checkpoint.CheckID(r.Checkpoint); err != nil {
			return err
		}
	}
	switch size := r.Resources; {
	case !store.IsDigest(r.ImageDigest):
		return errdefs.Invalidf("image digest %.80q of sandbox %s: expected sha256: and 64 hex digits", r.ImageDigest, r.ID)
	case size.MilliCPU <= 0 || size.MemoryBytes <= 0 || size.DiskBytes <= 0 || r.PausedBytes < 0:
		return errdefs.Invalidf("sandbox %s: resources %+v, checkpoint of %d bytes: each must be above zero", r.ID, size, r.PausedBytes)
	case c != nil && c.GetSandboxId() != string(r.ID):
		return errdefs.Invalidf("checkpoint %s belongs to sandbox %.40q, not to %s", r.Checkpoint, c.GetSandboxId(), r.ID)
	case r.Generation <= was:
		return errdefs.Conflictf("sandbox %s already has generation %d: the receiving node needs a higher one, not %d", r.ID, was, r.Generation)
	}
	return nil
}

// moveManifestFor returns the encoded parcel to send with a checkpoint. It describes the sandbox that is paused or migrating in the
// checkpoint, or has it as its recovery point. Without such a sandbox, it is the parcel that was fetched with the checkpoint, or nil.
func (rg *registry) moveManifestFor(id string) ([]byte, error) {
	if in := rg.ownerOf(id); in != nil {
		r := in.record()
		if r.Checkpoint != id {
			r.Sandbox, r.WasRunning = r.AtRecoveryPoint(), false
		}
		p, err := rg.moveManifestOf(r)
		if err != nil {
			return nil, err
		}
		return proto.Marshal(p)
	}
	raw, err := rg.saves.Parcel(id)
	if isNotFound(err) {
		return nil, nil
	}
	return raw, err
}
