package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// KillReason is the reason recorded for a sandbox that a client killed.
const KillReason = "killed on request"

// nodeDownError returns the error for a sandbox whose node is down.
func (c *Cluster) nodeDownError(box types.Sandbox) error {
	if box.Cause == types.CauseNodeDown {
		return errdefs.Unavailablef("sandbox %s cannot be reached: %s", box.ID, box.Reason)
	}
	return errdefs.Unavailablef("sandbox %s cannot be reached: its node %s is not responding", box.ID, box.NodeID)
}

// KillLater schedules a kill for when the sandbox's node reconnects or its move is resolved. Clients see it as deleted immediately.
func (c *Cluster) KillLater(ctx context.Context, box types.Sandbox) error {
	k := types.KillIntent{ID: box.ID, Node: box.NodeID, At: time.Now().UTC()}
	return c.PutKill(ctx, k, "killed while its node was unreachable", "will be killed when its node reconnects")
}

// PutKill persists a pending kill, so that it survives a server restart. reason is recorded on the sandbox, and told is the event message.
func (c *Cluster) PutKill(ctx context.Context, k types.KillIntent, reason, told string) error {
	if c.Placements == nil {
		return fmt.Errorf("kill sandbox %s: %w", k.ID, c.About.Member().ServerOnly("sandboxes of other nodes are"))
	}
	if err := c.Placements.PutKillIntent(ctx, k); err != nil {
		return fmt.Errorf("kill sandbox %s: %w", k.ID, err)
	}
	c.Records.SetKill(k.ID, &k)
	box, indexed := c.Index.Get(k.ID) // the tombstone has no metadata
	c.Tombstone(k.ID, reason)
	e := Event{Type: "kill_wanted", NodeID: k.Node, SandboxID: k.ID, Message: told, Metadata: box.Metadata}
	if box.State, box.Cause, box.Reason = types.StateDeleted, "", reason; indexed {
		e.Update = sandboxrecord.NewUpdate(&box, nil)
	}
	c.Emit(ctx, e)
	c.Orphans.Kick()
	return nil
}

// Tombstone marks a sandbox as deleted, regardless of later reports from its node.
func (c *Cluster) Tombstone(id types.SandboxID, reason string) {
	now := time.Now()
	c.Index.Change(id, now, func(e *Entry) bool {
		e.Final, e.StateBeforeLoss = true, ""
		if e.Sandbox.State == types.StateDeleted {
			return true // the node's report arrived first
		}
		e.Sandbox.Generation++
		e.Sandbox.State, e.Sandbox.Reason, e.Sandbox.EndedAt = types.StateDeleted, reason, now.UTC()
		return true
	})
}
