package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// A sandbox runs only on the node of its single-node volumes. A paused one may be elsewhere after a recovery or an interrupted drain. Its
// resume then attaches the volumes to its node or, if they cannot leave theirs, moves the sandbox to them.

// SingleNode returns the volumes of a sandbox that one node at a time can mount.
func (s *Manager) SingleNode(box *types.Sandbox) []types.Volume {
	return slices.DeleteFunc(s.mountedBy(box), func(v types.Volume) bool { return v.MultiNode() })
}

// OutliveNode reports whether all volumes of a sandbox survive the loss of its node.
func (s *Manager) OutliveNode(box *types.Sandbox) bool {
	all := s.mountedBy(box)
	return !slices.ContainsFunc(box.Volumes, func(m types.VolumeMount) bool {
		i := slices.IndexFunc(all, hasID(m.Volume))
		return i < 0 || all[i].NodeLocal() || all[i].HostDir().Node != ""
	})
}

func hasID(id types.VolumeID) func(types.Volume) bool {
	return func(v types.Volume) bool { return v.ID == id }
}

// mountedBy returns the records of a sandbox's volumes. A restored server may lack some.
func (s *Manager) mountedBy(box *types.Sandbox) (out []types.Volume) {
	if s.cfg.Records == nil {
		return nil
	}
	for _, m := range box.Volumes {
		if v, ok := s.cfg.Records.VolumeOf(m.Volume); ok && !slices.ContainsFunc(out, hasID(v.ID)) {
			out = append(out, v)
		}
	}
	return out
}

// Anchor returns a volume that cannot follow a paused sandbox, because it is node-local or another sandbox uses it on its node. It
// prefers one that is not on the sandbox's node.
func (s *Manager) Anchor(box *types.Sandbox) (anchor types.Volume, ok bool) {
	for _, v := range s.SingleNode(box) {
		if (!ok || v.Node != box.NodeID) && (v.NodeLocal() || s.hasOtherUserAtHome(&v, box.ID)) {
			anchor, ok = v, true
		}
	}
	return anchor, ok
}

func (s *Manager) hasOtherUserAtHome(v *types.Volume, except types.SandboxID) bool {
	return slices.ContainsFunc(s.users()[v.ID], func(u User) bool {
		other, _ := s.cluster.Index.Get(u.Sandbox)
		return u.Sandbox != except && other.NodeID == v.Node
	})
}

// AttachFor makes the volumes of an existing sandbox available on a node. If one node at a time can mount a volume, the sandbox must be
// paused, and the caller must hold its lock. Errors: ErrConflict if a volume cannot leave its node or the new one cannot reach it,
// ErrUnavailable if its node may still write to it.
func (s *Manager) AttachFor(ctx context.Context, box *types.Sandbox, node types.NodeID) error {
	for _, v := range s.mountedBy(box) {
		var err error
		switch {
		case v.Node != node && !v.MultiNode() && (v.NodeLocal() || s.hasOtherUserAtHome(&v, box.ID)):
			return errdefs.Conflictf("volume %s is on node %s, not on node %s", v.Name, s.cluster.Nodes.NameOf(v.Node), s.cluster.Nodes.NameOf(node))
		case v.Node != node && !v.MultiNode():
			err = s.takeOver(ctx, &v, node)
		case !v.NodeLocal():
			err = s.put(ctx, node, &v, true)
		}
		if err != nil {
			return fmt.Errorf("attach volume %s to node %s: %w", v.Name, s.cluster.Nodes.NameOf(node), err)
		}
	}
	return nil
}

// AttachForResume is AttachFor on a paused sandbox's own node. It calls no node if neither the sandbox nor a volume has ever moved.
func (s *Manager) AttachForResume(ctx context.Context, box *types.Sandbox) error {
	if box.State != types.StatePaused || len(box.Volumes) == 0 {
		return nil
	}
	_, moved := s.cluster.Records.Placement(box.ID)
	if !moved && !slices.ContainsFunc(s.SingleNode(box), func(v types.Volume) bool { return v.Node != box.NodeID }) {
		return nil
	}
	return s.AttachFor(ctx, box, box.NodeID)
}

// takeOver attaches a single-node volume on network storage to another node. None of its sandboxes may run.
func (s *Manager) takeOver(ctx context.Context, v *types.Volume, node types.NodeID) error {
	if err := s.usable(v); err != nil {
		return err
	}
	var paused []types.Sandbox
	for _, u := range s.users()[v.ID] {
		if u.Paused {
			paused = append(paused, types.Sandbox{ID: u.Sandbox})
		}
	}
	release, err := s.lock(v, exclusive, paused...)
	if err != nil {
		return err
	}
	defer release()
	return s.attachTo(ctx, v, node)
}

// MoveWith moves single-node volumes to a node. paused are all sandboxes that mount them, and the caller holds their locks. After an error,
// it returns the volumes that have moved to their previous node, as far as it can.
func (s *Manager) MoveWith(ctx context.Context, all []types.Volume, paused []types.Sandbox, to types.NodeID) error {
	for i := range all {
		release, err := s.lock(&all[i], exclusive, paused...)
		if err != nil { // another request ends soon, so a forced drain must not give up
			return errdefs.Unavailablef("%v", err)
		}
		defer release()
	}
	for i := range all {
		err := s.relocate(ctx, all[i].ID, paused, to)
		if err == nil {
			continue
		}
		undo := all[:i]
		if !all[i].NodeLocal() { // its record names the node that could not attach it
			undo = all[:i+1]
		}
		for _, v := range undo {
			err = errors.Join(err, s.relocate(context.WithoutCancel(ctx), v.ID, paused, v.Node))
		}
		return fmt.Errorf("move volume %s: %w", all[i].Name, err)
	}
	return nil
}

func (s *Manager) relocate(ctx context.Context, id types.VolumeID, paused []types.Sandbox, to types.NodeID) error {
	v, err := s.GetRecord(ctx, string(id))
	if err != nil || v.Node == to {
		return err
	}
	if err := s.usable(&v); err != nil {
		return err
	}
	if !v.NodeLocal() {
		return s.attachTo(ctx, &v, to)
	}
	if err := s.awaitReport(ctx, &v); err != nil {
		return err
	}
	return s.moveTo(ctx, v, to, paused...)
}

// checkStillPaused returns ErrConflict if a sandbox has run since it was paused. A node's own API resumes it without the server's lock.
func (s *Manager) checkStillPaused(ctx context.Context, paused []types.Sandbox) error {
	for _, before := range paused {
		now, err := refreshSandbox(ctx, s.cluster, before.ID)
		if errors.Is(err, errdefs.ErrNotFound) || err == nil && (now.State != types.StatePaused || now.Generation != before.Generation) {
			err = errdefs.Conflictf("sandbox %s resumed or exited while its volume was being copied; retry", before.ID)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// LocalOn returns the volumes whose files are on a node's disk, in all projects.
func (s *Manager) LocalOn(ctx context.Context, node types.NodeID) []Volume {
	return slices.DeleteFunc(s.List(types.InCluster(ctx)), func(v Volume) bool { return v.Node != node || !v.NodeLocal() })
}
