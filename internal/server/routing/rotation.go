package routing

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Load reads the secrets of rotated tokens. st is nil on a node.
func (rt *Router) Load(ctx context.Context, st *store.Store) error {
	return rt.rotations.Load(ctx, st, "token-secrets")
}

// RotateTokens invalidates all client tokens of a sandbox, and the URLs that they have signed.
// Errors: ErrConflict if it has no tokens, ErrUnsupported on a node.
func (rt *Router) RotateTokens(ctx context.Context, box *types.Sandbox) error {
	if err := cluster.CheckSandbox(box.ID); err != nil {
		return err
	}
	return rt.rotate(ctx, box, cluster.Event{Type: "tokens_rotated", SandboxID: box.ID, Message: "the sandbox's tokens were rotated"})
}

// RotateVMTokens is RotateTokens for a VM.
func (rt *Router) RotateVMTokens(ctx context.Context, v *types.VM) error {
	return rt.rotate(ctx, new(v.AsSandbox(types.VMStatus{}, "")), cluster.Event{
		Type: "vm_tokens_rotated", Message: "VM " + v.Name + ": its tokens were rotated", Fields: map[string]string{"vm_id": string(v.ID), "name": v.Name},
	})
}

func (rt *Router) rotate(ctx context.Context, box *types.Sandbox, e cluster.Event) error {
	switch {
	case !rt.rotations.IsPersistent():
		return errdefs.Unsupportedf("tokens are managed by the cluster: send the request to the server")
	case !box.Secure && !box.Ports.Closed:
		return errdefs.Conflictf("sandbox %s was created without tokens", box.ID)
	}
	if err := rt.rotations.Put(context.WithoutCancel(ctx), box.ID, []byte(rand.Text())); err != nil {
		return fmt.Errorf("rotate the tokens of %s: %w", box.ID, err)
	}
	rt.cluster.Routes.TokensChanged(box.ID)
	e.NodeID, e.Project = box.NodeID, box.Project
	rt.cluster.Emit(ctx, e)
	return nil
}

// Run deletes the secrets of the sandboxes that are gone in two consecutive checks, until ctx is done.
func (rt *Router) Run(ctx context.Context) {
	const interval = time.Hour
	for gone := map[types.SandboxID]bool(nil); retry.Wait(ctx, interval); {
		before := gone
		gone = make(map[types.SandboxID]bool)
		for id := range rt.rotations.All() {
			if gone[id] = rt.cluster.IsGone(id); !gone[id] || !before[id] || rt.cluster.MayDelete(ctx) != nil {
				continue
			}
			if err := rt.rotations.DeleteRecord(ctx, id); err != nil {
				rt.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "token secret not deleted, retrying", cluster.ErrAttr(err))
				break
			}
		}
	}
}
