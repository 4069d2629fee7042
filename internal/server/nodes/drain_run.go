package nodes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	// drainEvery is the interval between the rounds of a drain.
	drainEvery = time.Second
	// moveBackoff is the delay before a failed move is retried.
	moveBackoff = 10 * time.Second
	// pauseBackoff is added to it if the move has paused sandboxes.
	pauseBackoff = 50 * time.Second
	// forceGrace is how long a forced drain without a timeout lets a move wait for room, if creates wait too.
	forceGrace = time.Minute
	// drainQuietPeriod is how long a node must be empty to count as drained. Creates that were sent before the cordon may not be reported yet.
	drainQuietPeriod = 2 * time.Second
)

// runDrains runs the drains in the node settings, including those from before a restart, until ctx is done.
func (ns *Manager) runDrains(ctx context.Context) {
	var nodes sync.WaitGroup
	defer nodes.Wait()
	tick := time.NewTicker(drainEvery)
	defer tick.Stop()
	for {
		for id, s := range ns.cluster.Nodes.SettingsOf() {
			if s.Drain.Active() && ns.drains.begin(id, s.Drain.StartedAt) {
				nodes.Go(func() {
					defer ns.drains.end(id)
					ns.drain(ctx, id, *s.Drain)
				})
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-ns.drains.wake:
		}
	}
}

// drain runs rounds until the node is empty, or the drain times out or is canceled.
func (ns *Manager) drain(ctx context.Context, node types.NodeID, d types.NodeDrain) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the claims
	tick := time.NewTicker(drainEvery)
	defer tick.Stop()
	var empty time.Time
	for ns.stillDraining(node, d.StartedAt) {
		now := time.Now()
		late := !d.Deadline.IsZero() && now.After(d.Deadline)
		left := ns.drainRound(ctx, node, d, late)
		switch {
		case left > 0:
			empty = time.Time{}
		case empty.IsZero():
			empty = now
		case now.Sub(empty) >= drainQuietPeriod:
			ns.endDrain(ctx, node, d.StartedAt, "")
			return
		}
		if late && left > 0 && !d.Force {
			ns.endDrain(ctx, node, d.StartedAt, "timed out: "+ns.drains.progress(ns.cluster.Index, node, &d).Summary())
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (ns *Manager) stillDraining(node types.NodeID, started time.Time) bool {
	s := ns.cluster.Nodes.SettingsOf()[node]
	return s.Drain.Active() && s.Drain.StartedAt.Equal(started)
}

// drainRound moves or kills the node's sandboxes, copies data that no other node has, and returns the number of remaining items.
// Until the node has reported, an empty index does not mean that the node is empty. Only a forced drain stops waiting for that report.
func (ns *Manager) drainRound(ctx context.Context, node types.NodeID, d types.NodeDrain, late bool) int {
	if missing, expected := ns.cluster.Nodes.FirstReport(node, time.Now()); expected || missing && (!d.Force || !late && !d.Deadline.IsZero()) {
		ns.drains.change(node, func(g *drainState) {
			g.waiting = []string{"the node has not reported its sandboxes since the server started"}
		})
		return 1
	}
	here := ns.cluster.Index.OnNode(node, mustMove)
	ns.drains.change(node, func(g *drainState) { g.left = len(here) })
	ns.drainSandboxes(ctx, node, here, d, late)
	waiting := append(ns.evacuateBuilds(ctx, node), ns.drainVolumes(ctx, node, d)...)
	if d.All {
		waiting = append(waiting, ns.drainVMs(ctx, node, d)...)
	}
	if lost := ns.cluster.Index.OnNode(node, cluster.IsLostWithNode); len(lost) > 0 {
		waiting = append(waiting, fmt.Sprintf("the node is down, and %d sandboxes may still run on it", len(lost)))
	}
	if len(waiting) > 0 && d.Force && (late || d.Deadline.IsZero()) {
		ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "drained node has data that no other node has", cluster.NodeAttr(node), slog.Any("what", waiting))
		waiting = nil
	}
	if n := ns.templates.Builds.CountOnNode(node); n > 0 {
		waiting = append(waiting, fmt.Sprintf("builds in progress: %d", n))
	}
	if n := ns.cluster.Nodes.InFlight(node); n > 0 { // before the index, which has their sandboxes by the end of drainQuietPeriod
		waiting = append(waiting, fmt.Sprintf("creates, forks and resumes in progress: %d", n))
	}
	left, machines := ns.cluster.Index.OnNode(node, mustMove), ns.vms.OnNode(node)
	ns.drains.change(node, func(g *drainState) {
		g.left, g.waiting = len(left), waiting
		g.stuck = g.stuckReason(left, ns.cluster.Nodes.IsOnlySchedulable(node))
		for id := range g.failed {
			if !slices.Contains(left, id) {
				delete(g.failed, id)
			}
		}
		g.cancelClaimsExcept(left, machines)
	})
	return len(left) + len(waiting)
}

// cancelClaimsExcept ends the claims of the sandboxes and VMs that have left the node.
func (g *drainState) cancelClaimsExcept(left []types.SandboxID, machines []types.VM) {
	for id, claim := range g.claims {
		if !slices.Contains(left, id) && !slices.ContainsFunc(machines, func(v types.VM) bool { return string(v.ID) == string(id) }) {
			claim.Cancel()
			delete(g.claims, id)
		}
	}
}

// mustMove reports whether a node has a guest or a checkpoint of a sandbox.
func mustMove(e *cluster.Entry) bool { return !e.Sandbox.State.Ended() || e.Sandbox.AwaitsRecovery() }

// drainSandboxes tries once to move each sandbox that is not in backoff.
func (ns *Manager) drainSandboxes(ctx context.Context, node types.NodeID, ids []types.SandboxID, d types.NodeDrain, late bool) {
	var g errgroup.Group
	g.SetLimit(max(1, d.MaxParallel))
	groups, alone := ns.migration.Groups(node, ids)
	for _, id := range alone {
		if ctx.Err() == nil {
			g.Go(func() error { ns.drainOne(ctx, node, id, d, late); return nil })
		}
	}
	for i := range groups {
		if ctx.Err() == nil {
			g.Go(func() error { ns.drainGroup(ctx, &groups[i], d, late); return nil })
		}
	}
	_ = g.Wait() // failures are in the progress
}

// stuckReason explains why none of the remaining sandboxes can be moved, or returns "" if one still might. alone means that no other node is
// schedulable.
func (g *drainState) stuckReason(left []types.SandboxID, alone bool) string {
	if len(left) > 0 && alone {
		return "no other node accepts new sandboxes; run `cloister node uncordon`, add a node with `cloister join`, or use --force to kill the sandboxes"
	}
	first := ""
	for _, id := range left {
		f, ok := g.failed[id]
		if !ok || !f.permanent {
			return ""
		}
		if first == "" {
			first = f.reason
		}
	}
	if first == "" {
		return ""
	}
	return first + "; the drain continues when that changes, or use --force to kill the remaining sandboxes"
}

// drainOne moves one sandbox, if it is due.
func (ns *Manager) drainOne(ctx context.Context, node types.NodeID, id types.SandboxID, d types.NodeDrain, late bool) {
	box, _ := ns.cluster.Index.Get(id)
	box.ID = id
	g := &migration.Group{Node: node, Sandboxes: []types.Sandbox{box}}
	a, tried := ns.attemptMove(ctx, g, drainAttempt{drain: d, late: late}, func(rooms cluster.Reservations) error {
		_, err := ns.migration.MoveInto(ctx, id, rooms.Of(0))
		return err
	})
	if tried {
		ns.recordMove(ctx, node, id, a)
	}
}

// attemptMove calls move and completes a, unless the drain is canceled or the group is in backoff.
func (ns *Manager) attemptMove(ctx context.Context, g *migration.Group, a drainAttempt, move func(cluster.Reservations) error) (_ drainAttempt, tried bool) {
	id := g.Sandboxes[0].ID
	rooms, over := ns.drains.takeRoom(g.Node, id)
	defer rooms.Release()
	waits := func(box types.Sandbox) bool { return ns.drains.inBackoff(g.Node, box.ID, time.Now()) }
	if !over && !a.late && slices.ContainsFunc(g.Sandboxes, waits) || !ns.stillDraining(g.Node, a.drain.StartedAt) {
		return a, false
	}
	a.err = ns.cluster.Demand.Record(move(rooms))
	claim := ns.drains.updateClaim(g.Node, id, a.err, func() *admission.Claim { return ns.migration.ClaimRoom(ctx, g, a.drain.All) })
	a.queued = claim != nil && time.Since(claim.Since) < forceGrace && ns.cluster.Queue.Summary(types.Scope{}).ForCapacity > 0
	return a, true
}

// drainAttempt is the result of a move. late means that the drain's deadline has passed.
type drainAttempt struct {
	drain types.NodeDrain
	late  bool
	err   error
	// queued means that the move is about to get room before the waiting creates.
	queued bool
}

// recordMove updates the progress. If the move has failed in a forced drain that is not canceled, it may kill the sandbox.
func (ns *Manager) recordMove(ctx context.Context, node types.NodeID, id types.SandboxID, a drainAttempt) {
	d, late, err := a.drain, a.late, a.err
	if err == nil {
		box, _ := ns.cluster.Index.Get(id)
		ns.drains.change(node, func(g *drainState) {
			g.moved, g.left = g.moved+1, g.left-1
			if delete(g.failed, id); box.Interrupted {
				g.interrupted[id] = box.Resumes
			}
		})
		return
	}
	if ctx.Err() != nil || errors.Is(err, errdefs.ErrNotFound) || !ns.stillDraining(node, d.StartedAt) {
		return
	}
	permanent := isPermanent(err) && !a.queued
	if d.Force && (late || d.Deadline.IsZero() && permanent) {
		if !d.StartedAt.Before(ns.cluster.Started) { // an older drain may have been canceled after a backup
			ctx = cluster.Confirmed(ctx)
		}
		if err := ns.sandboxes.Kill(ctx, id); err == nil {
			ns.drains.change(node, func(g *drainState) { g.ended++; g.left--; delete(g.failed, id) })
			return
		}
	}
	ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "sandbox not moved", slog.String("sandbox_id", string(id)), cluster.NodeAttr(node), cluster.ErrAttr(err))
	f := failure{reason: err.Error(), at: time.Now(), permanent: permanent}
	if errors.Is(err, migration.ErrDisturbed) {
		f.at = f.at.Add(pauseBackoff)
	}
	ns.drains.change(node, func(g *drainState) { g.failed[id] = f })
}

// isPermanent reports whether a retry cannot succeed without intervention.
func isPermanent(err error) bool {
	return errors.Is(err, migration.ErrTiedToVolume) || !errors.Is(err, errdefs.ErrUnavailable) && !errors.Is(err, errdefs.ErrConflict)
}

// evacuateBuilds copies the templates and snapshots that only this node has to other nodes, and describes those that failed.
// standsIn reports whether a node's copy can replace that of a draining node. With only dedicated nodes left, none could do better.
func (ns *Manager) standsIn(other, draining types.NodeID, what string) bool {
	table := ns.cluster.Images
	supplies := func(n types.NodeID) bool { return n != draining && table.Supplies(n, draining, what) }
	return supplies(other) || !table.Supplies(draining, "", what) || !slices.ContainsFunc(ns.cluster.Nodes.Schedulable(), supplies)
}

func (ns *Manager) evacuateBuilds(ctx context.Context, node types.NodeID) (left []string) {
	all, err := ns.templates.Select(ctx, templates.UsingAny(ns.cluster.Images.OnNode(node))...)
	if err != nil {
		return []string{"the templates cannot be read: " + err.Error()}
	}
	for _, t := range all {
		for _, b := range t.Builds {
			if b.State != types.BuildReady || !ns.onlyAt(node, b) {
				continue
			}
			if err := ns.evacuateBuild(ctx, node, t, b); err != nil {
				left = append(left, fmt.Sprintf("template %s is on no other node: %v", templates.NameFor(t, string(t.ID)), err))
			}
		}
	}
	return left
}

// onlyAt reports whether a node has a build's image or checkpoint and no other schedulable node does.
func (ns *Manager) onlyAt(node types.NodeID, b types.Build) bool {
	keys := []string{b.ImageDigest}
	if b.Checkpoint != "" {
		keys = append(keys, b.ID)
	}
	open := ns.cluster.Nodes.Schedulable()
	for _, key := range keys {
		if key == "" || ns.cluster.Images.Lacks(node, key) {
			continue
		}
		if !slices.ContainsFunc(ns.cluster.Images.Holders(key), func(n types.NodeID) bool {
			return n != node && slices.Contains(open, n) && ns.standsIn(n, node, key)
		}) {
			return true
		}
	}
	return false
}

func (ns *Manager) evacuateBuild(ctx context.Context, node types.NodeID, t types.Template, b types.Build) error {
	made := b.MadeOn
	if made == nil {
		made = ns.cluster.Nodes.Compatibility(node)
	}
	err := errdefs.Unavailablef("no other node can store it")
	for _, to := range ns.cluster.Nodes.Schedulable() {
		n, ok := ns.cluster.Nodes.Record(to)
		if !ok || to == node || !templates.MayStore(n.Projects, &t) || !ns.standsIn(to, node, b.ImageDigest) ||
			b.Checkpoint == types.CheckpointMemory && !n.Compatibility().CanRestore(made) {
			continue
		}
		work, cancel := context.WithTimeout(ctx, cluster.CopyDeadline)
		err = ns.migration.CopyBuild(work, migration.Job{Node: to, Template: t.ID, Build: b})
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// endDrain records the end of a drain. reason is empty if it succeeded.
func (ns *Manager) endDrain(ctx context.Context, node types.NodeID, started time.Time, reason string) {
	now := time.Now().UTC()
	_, err := ns.updateSettings(ctx, node, func(s *types.NodeSettings) error {
		if s.Drain.Active() && s.Drain.StartedAt.Equal(started) {
			d := *s.Drain
			d.DoneAt, d.Error = now, reason
			s.Drain = &d
		}
		return nil
	})
	if err != nil { // the next round retries
		ns.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "drain result not recorded", cluster.NodeAttr(node), cluster.ErrAttr(err))
		return
	}
	e := cluster.Event{Type: "node_drained", NodeID: node, Message: fmt.Sprintf("node %s is drained", ns.cluster.Nodes.NameOf(node))}
	if reason != "" {
		e.Type, e.Message = "node_drain_failed", fmt.Sprintf("node %s could not be drained: %s", ns.cluster.Nodes.NameOf(node), reason)
	}
	ns.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "drain ended", cluster.NodeAttr(node), slog.String("reason", reason))
	ns.cluster.Emit(ctx, e)
}
