package volumes

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// locate determines which node, if any, the reserved volumes require. A mounted volume stays on the node of its sandboxes.
func (h *Reservation) locate(volumes []types.Volume) error {
	if len(volumes) == 0 {
		return nil
	}
	s, used := h.manager, h.manager.users()
	var pinned *types.Volume
	for i := range volumes {
		v := &volumes[i]
		if now, ok := s.cfg.Records.VolumeOf(v.ID); ok { // another sandbox may just have moved it
			*v = now
		}
		if v.MultiNode() || !v.NodeLocal() && len(used[v.ID]) == 0 {
			h.relocatable = append(h.relocatable, *v)
			if v.HostDir().Node == "" {
				continue
			}
		}
		if pinned != nil && pinned.Node != v.Node {
			return errdefs.Conflictf("volume %s is on node %s and volume %s on node %s: one sandbox cannot mount both",
				pinned.Name, s.cluster.Nodes.NameOf(pinned.Node), v.Name, s.cluster.Nodes.NameOf(v.Node))
		}
		pinned, h.Node = v, v.Node
	}
	return nil
}

// NeedsAttach reports whether some of the volumes must be attached to the chosen node.
func (h *Reservation) NeedsAttach() bool { return len(h.relocatable) > 0 }

// ChooseNode returns the node for the sandbox. That is the proposed node, unless another sandbox has since attached a single-node volume
// elsewhere. Errors: ErrConflict if the volumes require different nodes.
func (h *Reservation) ChooseNode(proposed types.NodeID) (types.NodeID, error) {
	s := h.manager
	s.mu.Lock()
	defer s.mu.Unlock()
	node, used := h.Node, s.users()
	for _, c := range h.claims { // an earlier choice does not count
		c.node = ""
	}
	for i := range h.relocatable {
		v := &h.relocatable[i]
		taken := s.pinnedNode(v, len(used[v.ID]) > 0)
		if taken != "" && node != "" && taken != node {
			return "", errdefs.Conflictf("volume %s is in use on node %s, and the sandbox needs node %s for another volume", v.Name, s.cluster.Nodes.NameOf(taken), s.cluster.Nodes.NameOf(node))
		}
		node = cmp.Or(node, taken)
	}
	node = cmp.Or(node, proposed)
	for _, c := range h.claims {
		c.node = node
	}
	return node, nil
}

// pinnedNode returns the node to which other sandboxes tie a volume, or "". It requires mu.
func (s *Manager) pinnedNode(v *types.Volume, used bool) types.NodeID {
	if v.MultiNode() {
		return ""
	}
	if now, ok := s.cfg.Records.VolumeOf(v.ID); ok && used {
		return now.Node
	}
	for c := range s.claims {
		if c.volume == v.ID && c.node != "" && (c.until.IsZero() || time.Now().Before(c.until)) {
			return c.node
		}
	}
	return ""
}

// Attach attaches the relocatable volumes to a node.
func (h *Reservation) Attach(ctx context.Context, node types.NodeID) error {
	for i := range h.relocatable {
		if err := h.manager.attachTo(ctx, &h.relocatable[i], node); err != nil {
			if h.relocatable[i].Driver == types.StorageHost {
				err = cluster.MarkedAs(fmt.Errorf("node %s: %w", h.manager.cluster.Nodes.NameOf(node), err), ErrNoHostDir)
			}
			return fmt.Errorf("volume %s: %w", h.relocatable[i].Name, err)
		}
	}
	return nil
}

// attachTo attaches a volume that is unused or that all nodes can mount. The previous node releases it first. The record names the new node
// before anything is mounted, so a node that returns later is not the owner.
func (s *Manager) attachTo(ctx context.Context, v *types.Volume, node types.NodeID) error {
	if v.Node != node && !v.MultiNode() {
		if s.cluster.Nodes.Has(v.Node) {
			err := s.call(ctx, v.Node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
				_, err := agent.ReleaseVolume(ctx, &agentv1.ReleaseVolumeRequest{VolumeId: string(v.ID)})
				return err
			})
			if err != nil {
				return err
			}
		}
		next, err := s.cfg.Records.UpdateVolume(ctx, *v, func(v *types.Volume) error { v.Node = node; return nil })
		if err != nil {
			return err
		}
		*v = next
	}
	return s.put(ctx, node, v, true)
}

// ensureAttached makes sure that a reachable node can serve the volume's files. It attaches a relocatable volume elsewhere if necessary.
func (s *Manager) ensureAttached(ctx context.Context, v *types.Volume) error {
	if v.Driver == types.StorageHost {
		return s.attachHostDir(ctx, v)
	}
	if err := s.reachable(v); err != nil || v.NodeLocal() || s.cluster.Nodes.IsReporting(v.Node) {
		return err
	}
	d := s.cluster.Nodes.Place(scheduler.Request{Project: v.Project, Key: string(v.ID)}, time.Now())
	if len(d.Candidates) == 0 {
		return errdefs.Unavailablef("volume %s: no node is available to access its files: %s", v.Name, d.Explain(1))
	}
	if err := s.attachTo(ctx, v, d.Candidates[0]); err != nil {
		return fmt.Errorf("volume %s: %w", v.Name, err)
	}
	v.Node = d.Candidates[0]
	return nil
}
