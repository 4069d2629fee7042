package nodes

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// ListNodes returns all nodes that ever registered, sorted by name.
func (ns *Manager) ListNodes(context.Context) ([]cluster.Node, error) {
	all := ns.cluster.Nodes.List(time.Now())
	for i := range all {
		n := &all[i]
		n.Drain = ns.drains.progress(ns.cluster.Index, n.ID, n.Settings.Drain)
		if d := n.Drain; d != nil && d.DoneAt.IsZero() && d.Moved+d.Ended+d.Left == 0 { // the drain has just started
			d.Left = len(ns.cluster.Index.OnNode(n.ID, func(e *cluster.Entry) bool { return !e.Sandbox.State.Ended() }))
		}
	}
	return all, nil
}

// GetNode returns a node by ID or unique name.
func (ns *Manager) GetNode(ctx context.Context, idOrName string) (cluster.Node, error) {
	var named []cluster.Node
	all, err := ns.ListNodes(ctx)
	if err != nil {
		return cluster.Node{}, err
	}
	for _, n := range all {
		if string(n.ID) == idOrName {
			return n, nil
		}
		if n.Name == idOrName {
			named = append(named, n)
		}
	}
	switch len(named) {
	case 0:
		return cluster.Node{}, errdefs.NotFoundf("node %.80q does not exist", idOrName)
	case 1:
		return named[0], nil
	}
	ids := make([]string, len(named))
	for i := range named {
		ids[i] = fmt.Sprintf("%s (%s)", named[i].ID, named[i].State)
	}
	return cluster.Node{}, errdefs.Invalidf("%d nodes are named %q; specify the node ID: %s", len(named), idOrName, strings.Join(ids, ", "))
}

// NodeChange is an update of a node's settings. The zero value changes nothing.
type NodeChange struct {
	// Labels sets labels. A nil value removes one.
	Labels map[string]*string
	// AddTaints sets taints, replacing those with the same key and effect. RemoveTaints removes them by key and, if set, effect.
	AddTaints    []types.Taint
	RemoveTaints []types.Taint
	// Cordoned cordons or uncordons the node, unless it is nil. Reason explains a cordon, and Owner may undo it.
	Cordoned *bool
	Reason   string
	Owner    types.CordonOwner
}

// UpdateNode updates a node's settings atomically. The scheduler applies them immediately.
// Errors: ErrNotFound, ErrInvalid, ErrConflict for the removal of a label or taint that was not set.
func (ns *Manager) UpdateNode(ctx context.Context, idOrName string, change NodeChange) (cluster.Node, error) {
	if err := change.check(); err != nil {
		return cluster.Node{}, err
	}
	n, err := ns.GetNode(ctx, idOrName)
	if err != nil {
		return cluster.Node{}, err
	}
	if change.Cordoned != nil && !*change.Cordoned {
		if err := ns.cancelEvacuation(ctx, n); err != nil {
			return cluster.Node{}, err
		}
	}
	now := time.Now().UTC()
	settings, err := ns.updateSettings(ctx, n.ID, func(s *types.NodeSettings) error { return change.apply(s, now) })
	if err != nil {
		return cluster.Node{}, fmt.Errorf("change node %s: %w", n.Name, err)
	}
	for _, e := range change.events(n, settings) {
		ns.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "node settings changed", cluster.NodeAttr(n.ID), slog.String("what", e.Type), slog.String("to", e.Message))
		ns.cluster.Emit(ctx, e)
	}
	return ns.GetNode(ctx, string(n.ID))
}

// updateSettings changes a node's settings in the store and then in the node table. The lock keeps both in the same order.
func (ns *Manager) updateSettings(ctx context.Context, id types.NodeID, change func(*types.NodeSettings) error) (types.NodeSettings, error) {
	release, err := ns.updating.Acquire(ctx, id)
	if err != nil {
		return types.NodeSettings{}, errdefs.Unavailablef("timed out waiting for another change of the node")
	}
	defer release()
	settings, err := ns.settings.UpdateNodeSettings(ctx, id, change)
	if err == nil {
		ns.cluster.Nodes.SetSettings(id, settings)
	}
	return settings, err
}

func (h *NodeChange) check() error {
	for key, value := range h.Labels {
		if err := types.CheckLabelKey(key); err != nil {
			return fmt.Errorf("label: %w", err)
		}
		if strings.HasPrefix(key, types.LabelPrefix) {
			return errdefs.Invalidf("label %s: the prefix %s is reserved for Cloister; choose another key", key, types.LabelPrefix)
		}
		if value == nil {
			continue
		}
		if err := types.CheckLabelValue(*value); err != nil {
			return fmt.Errorf("label %s: %w", key, err)
		}
	}
	for _, t := range h.AddTaints {
		if err := t.Check(); err != nil {
			return fmt.Errorf("taint: %w", err)
		}
	}
	for _, t := range h.RemoveTaints {
		if t.Effect != "" && !t.Effect.Valid() {
			return errdefs.Invalidf("taint: %v", t.Check())
		}
		if err := types.CheckLabelKey(t.Key); err != nil {
			return fmt.Errorf("taint: %w", err)
		}
	}
	if len(h.Reason) > cluster.MaxReason {
		return errdefs.Invalidf("reason of %d bytes: the limit is %d", len(h.Reason), cluster.MaxReason)
	}
	return h.Owner.Check()
}

func (h *NodeChange) apply(s *types.NodeSettings, now time.Time) error {
	for key, value := range h.Labels {
		if s.Labels == nil {
			s.Labels = make(map[string]string)
		}
		if value != nil {
			s.Labels[key] = *value
			continue
		}
		if _, ok := s.Labels[key]; !ok {
			return errdefs.Conflictf("label %s cannot be removed: it was not set by an administrator", key)
		}
		delete(s.Labels, key)
	}
	for _, t := range h.RemoveTaints {
		if !s.RemoveTaint(t.Key, t.Effect) {
			return errdefs.Conflictf("taint %s is not on the node", strings.TrimSuffix(types.Taint{Key: t.Key, Effect: t.Effect}.String(), ":"))
		}
	}
	for _, t := range h.AddTaints {
		s.AddTaint(t)
	}
	if len(s.Labels) > types.MaxNodeLabels || len(s.Taints) > types.MaxNodeTaints {
		return errdefs.Invalidf("%d labels and %d taints: the limits are %d and %d", len(s.Labels), len(s.Taints),
			types.MaxNodeLabels, types.MaxNodeTaints)
	}
	h.cordon(s, now)
	return nil
}

func (h *NodeChange) cordon(s *types.NodeSettings, now time.Time) {
	switch {
	case h.Cordoned == nil:
	case !*h.Cordoned:
		if s.Cordoned {
			s.CordonedAt = now
		}
		s.Cordoned, s.Reason, s.CordonOwner, s.Drain = false, "", "", nil
	case s.Cordoned:
		if h.Reason != "" || h.Owner != "" || s.Owner() == types.CordonUpgrade { // an operator's cordon must not expire
			s.Reason, s.CordonOwner = h.Reason, h.Owner
		}
	default:
		s.Cordoned, s.Reason, s.CordonOwner, s.CordonedAt = true, h.Reason, h.Owner, now
	}
}

// events returns the events for a change. Cordoning a cordoned node produces none.
func (h *NodeChange) events(before cluster.Node, after types.NodeSettings) []cluster.Event {
	var out []cluster.Event
	tell := func(kind, message string) {
		out = append(out, cluster.Event{Type: kind, NodeID: before.ID, Message: fmt.Sprintf("node %s %s", before.Name, message)})
	}
	if len(h.Labels) > 0 {
		tell("node_labelled", "has the labels "+pairText(after.Labels))
	}
	if len(h.AddTaints)+len(h.RemoveTaints) > 0 {
		tell("node_tainted", "has the taints "+taintText(after.Taints))
	}
	switch {
	case before.Settings.Cordoned == after.Cordoned:
	case after.Cordoned && after.Reason != "":
		tell("node_cordoned", "is cordoned: "+after.Reason)
	case after.Cordoned:
		tell("node_cordoned", "is cordoned")
	default:
		tell("node_uncordoned", "is uncordoned")
	}
	return out
}

func pairText(labels map[string]string) string {
	out := make([]string, 0, len(labels))
	for k, v := range labels {
		out = append(out, k+"="+v)
	}
	return listText(out)
}

func taintText(taints []types.Taint) string {
	out := make([]string, 0, len(taints))
	for _, t := range taints {
		out = append(out, t.String())
	}
	return listText(out)
}

func listText(all []string) string {
	if len(all) == 0 {
		return "(none)"
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}
