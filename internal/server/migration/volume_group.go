package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// ErrTiedToVolume marks the error of a move that a volume prevents.
var ErrTiedToVolume = errors.New("a volume ties the sandbox to its node")

// ErrDisturbed marks the error of a move that has paused running sandboxes.
var ErrDisturbed = errors.New("the failed move paused sandboxes")

// Group is a set of single-node volumes with the sandboxes on one node that mount them. They can only move together, and only
// while they are paused. A sandbox that cannot move while it runs forms a group even without volumes.
type Group struct {
	Node      types.NodeID
	Sandboxes []types.Sandbox
	Volumes   []types.Volume
}

// Groups divides the sandboxes of a node into groups, and those that move alone.
func (mg *Migrator) Groups(node types.NodeID, ids []types.SandboxID) (groups []Group, alone []types.SandboxID) {
	for _, id := range ids {
		box, _ := mg.cluster.Index.Get(id) // one that has just ended has no volumes
		g := Group{Node: node, Sandboxes: []types.Sandbox{box}, Volumes: mg.volumes.SingleNode(&box)}
		if box.State.Ended() || len(g.Volumes) == 0 && (box.CheckLiveMove() == nil || box.State == types.StatePaused) {
			alone = append(alone, id)
			continue
		}
		groups = append(slices.DeleteFunc(groups, g.absorb), g)
	}
	return groups, alone
}

// absorb adds another group to g if they share a volume, and reports whether it did.
func (g *Group) absorb(other Group) bool {
	extra := slices.DeleteFunc(slices.Clone(other.Volumes), func(v types.Volume) bool {
		return slices.ContainsFunc(g.Volumes, func(own types.Volume) bool { return own.ID == v.ID })
	})
	if len(extra) == len(other.Volumes) {
		return false
	}
	g.Volumes, g.Sandboxes = append(g.Volumes, extra...), append(g.Sandboxes, other.Sandboxes...)
	return true
}

// groupRequests returns what each sandbox of a group needs from another node. Errors: those of Move.
func (mg *Migrator) groupRequests(ctx context.Context, g *Group, withLocal bool) (asks []scheduler.Request, err error) {
	var only types.NodeID
	for _, v := range g.Volumes {
		switch {
		case v.NodeLocal() && v.Node == g.Node && !withLocal:
			return nil, cluster.MarkedAs(errdefs.Conflictf("sandbox %s cannot be moved: its volume %s is on node %s; `cloister node drain --all` moves both",
				g.Sandboxes[0].ID, v.Name, mg.cluster.Nodes.NameOf(v.Node)), ErrTiedToVolume)
		case v.NodeLocal() && v.Node != g.Node: // an earlier attempt was interrupted
			only = v.Node
		}
	}
	for i := range g.Sandboxes {
		if err := mg.checkMovable(&g.Sandboxes[i]); err != nil {
			return nil, err
		}
		ask, err := mg.admission.MoveNeeds(ctx, &g.Sandboxes[i], false)
		if err != nil {
			return nil, tiedIfConflict(err)
		}
		ask.Only = cmp.Or(only, ask.Only)
		asks = append(asks, ask)
	}
	return asks, nil
}

// PlanGroup returns the nodes that can accept a whole group, best first. withLocal allows copying node-local volumes. Errors: those of Move.
func (mg *Migrator) PlanGroup(ctx context.Context, g *Group, withLocal bool) ([]types.NodeID, error) {
	asks, err := mg.groupRequests(ctx, g, withLocal)
	if err != nil {
		return nil, err
	}
	return mg.groupTargets(g, asks)
}

func (mg *Migrator) groupTargets(g *Group, asks []scheduler.Request) (targets []types.NodeID, err error) {
	var total types.Resources
	for i, ask := range asks {
		total = total.Add(ask.Resources)
		total.GPUModel = ask.Resources.GPUModel
		ask.Resources = total
		d := mg.cluster.Nodes.PlaceAmong(ask, time.Now(), func(n types.Node) bool {
			return n.ID != g.Node && (targets == nil || slices.Contains(targets, n.ID))
		})
		if targets = d.Candidates; len(targets) == 0 {
			return nil, errNoTarget(&g.Sandboxes[i], &ask, &d)
		}
	}
	return targets[:min(maxTargets, len(targets))], nil
}

// ClaimRoom lets a group, or a single sandbox, wait for room on another node. It returns nil if something else prevents the move.
func (mg *Migrator) ClaimRoom(ctx context.Context, g *Group, withLocal bool) *admission.Claim {
	asks, err := mg.groupRequests(ctx, g, withLocal)
	if err != nil {
		return nil
	}
	return mg.admission.Claim(ctx, admission.ClaimRequest{Rank: waitqueue.Move, From: g.Node, Needs: asks})
}

// reserveGroup returns the targets of a group, and its room on the first. It uses the rooms of a claim if they cover the group, and otherwise
// releases them.
func (mg *Migrator) reserveGroup(ctx context.Context, g *Group, withLocal bool, rooms cluster.Reservations) ([]types.NodeID, cluster.Reservations, error) {
	asks, err := mg.groupRequests(ctx, g, withLocal)
	if err != nil {
		return nil, nil, err
	}
	if slices.EqualFunc(rooms, asks, func(r *cluster.Reservation, ask scheduler.Request) bool { return r.Covers(ask.Resources) }) {
		return []types.NodeID{rooms[0].Node()}, rooms, nil
	}
	rooms.Release()
	targets, err := mg.groupTargets(g, asks)
	if err != nil {
		return nil, nil, err
	}
	if rooms = mg.cluster.Nodes.ReserveOn(targets, asks...); rooms == nil {
		return nil, nil, cluster.MarkedAs(errdefs.Exhaustedf("no other node can accept sandbox %s and those that share its volumes", g.Sandboxes[0].ID), cluster.ErrNoTarget)
	}
	return targets[slices.Index(targets, rooms[0].Node()):], rooms, nil
}

// MoveGroup moves a group to another node. A volume can leave its node only while no guest has it open, so MoveGroup pauses the running
// sandboxes, and resumes them afterward on whichever node has the volumes. They are interrupted meanwhile, so a failure only
// delays that. claimed is from ClaimRoom, or nil.
// Errors: those of Move.
func (mg *Migrator) MoveGroup(ctx context.Context, g *Group, withLocal bool, claimed cluster.Reservations) error {
	targets, rooms, err := mg.reserveGroup(ctx, g, withLocal, claimed)
	if err != nil {
		return err
	}
	defer rooms.Release()
	interrupted := map[types.SandboxID]bool{}
	err = mg.moveGroup(ctx, g, targets, rooms, interrupted)
	for id := range interrupted {
		if resumeErr := mg.sandboxes.Continue(context.WithoutCancel(ctx), id); resumeErr != nil && !errors.Is(resumeErr, errdefs.ErrNotFound) {
			mg.cluster.Emit(ctx, cluster.Event{Type: "resume_failed", SandboxID: id, Message: "paused for a move, and not resumed: " + resumeErr.Error()})
			err = errors.Join(err, resumeErr)
		}
	}
	if err != nil && len(interrupted) > 0 {
		return cluster.MarkedAs(err, ErrDisturbed)
	}
	return err
}

// moveGroup holds the sandboxes' locks, so that resumes wait. It adds the sandboxes that it pauses to interrupted.
func (mg *Migrator) moveGroup(ctx context.Context, g *Group, targets []types.NodeID, rooms cluster.Reservations, interrupted map[types.SandboxID]bool) (err error) {
	for i := range g.Sandboxes {
		id := g.Sandboxes[i].ID
		release, ok := mg.cluster.Locks.Try(id)
		if !ok {
			return errInProgress(id)
		}
		defer release()
		t := &transfer{Handle: cluster.Handle{Sandbox: g.Sandboxes[i]}, targets: targets}
		if err := mg.prefetch(ctx, t); err != nil { // while the sandboxes still run
			return err
		}
		targets = t.targets
	}
	paused, err := mg.pauseAll(ctx, g, interrupted)
	if err != nil {
		return err
	}
	for _, to := range targets {
		if err = mg.volumes.MoveWith(ctx, g.Volumes, paused, to); err != nil {
			continue
		}
		for i := range paused {
			_, moveErr := mg.moveTo(ctx, paused[i].ID, moveSpec{only: to, room: rooms.Of(i)})
			err = errors.Join(err, moveErr)
		}
		return err
	}
	return tiedIfConflict(err)
}

func (mg *Migrator) pauseAll(ctx context.Context, g *Group, interrupted map[types.SandboxID]bool) (paused []types.Sandbox, err error) {
	for i := range g.Sandboxes {
		box, err := mg.cluster.Live(ctx, g.Sandboxes[i].ID)
		if err == nil && box.State != types.StatePaused {
			if box, err = mg.sandboxes.PauseFor(ctx, box.ID, types.CauseMove, "its node is being drained"); err == nil || errors.Is(err, errdefs.ErrUnavailable) {
				interrupted[g.Sandboxes[i].ID] = true // a node that did not respond may have paused it
			}
		}
		if err != nil {
			return nil, fmt.Errorf("pause sandbox %s for its move: %w", g.Sandboxes[i].ID, err)
		}
		paused = append(paused, box)
	}
	return paused, nil
}

func tiedIfConflict(err error) error {
	if errors.Is(err, errdefs.ErrConflict) {
		return cluster.MarkedAs(err, ErrTiedToVolume)
	}
	return err
}
