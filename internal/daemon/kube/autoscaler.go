package kube

import (
	"context"
	"net/http"
	"slices"
	"strconv"

	"github.com/cloister-dev/cloister/client"
)

// Autoscalers taint a host that they are about to delete, and need not cordon it. The controller then moves everything off its node, and
// the guard delays the deletion until that is done.

const (
	karpenterTaint = "karpenter.sh/disrupted"
	// oldKarpenterTaint is the taint before Karpenter 1.0.
	oldKarpenterTaint = "karpenter.sh/disruption"
	autoscalerTaint   = "ToBeDeletedByClusterAutoscaler"

	// These annotations of a guard tell autoscalers whether to choose its host.
	safeToEvict  = "cluster-autoscaler.kubernetes.io/safe-to-evict"
	doNotDisrupt = "karpenter.sh/do-not-disrupt"
)

// isLeaving reports whether a Kubernetes Node is about to be deleted.
func isLeaving(host *object) bool {
	return host.Metadata.DeletionTimestamp != "" || slices.ContainsFunc(host.Spec.Taints, func(t taint) bool {
		return t.Key == karpenterTaint || t.Key == oldKarpenterTaint || t.Key == autoscalerTaint
	})
}

func isOccupied(n *client.Node) bool { return n.Sandboxes+n.Creating+n.VMs > 0 }

// isEmptied reports whether a drain has moved everything off a node.
func isEmptied(n *client.Node) bool {
	return n.Drain != nil && !n.Drain.DoneAt.IsZero() && n.Drain.Error == "" && !isOccupied(n)
}

// decide returns the next step for a node. host is its Kubernetes Node. host and guard are nil if they do not exist.
func decide(n *client.Node, host, guard *object, version string) action {
	switch {
	case host == nil && isEmptied(n) && n.State == "down":
		return removeNode
	case host == nil && isEmptied(n): // its daemon is about to stop
		return noAction
	case host != nil && isLeaving(host):
		return nextActionLeaving(n, guard)
	}
	next := nextAction(n, host != nil && host.Spec.Unschedulable, guard, version)
	if next == noAction && guard != nil && guard.Metadata.Annotations[safeToEvict] != strconv.FormatBool(!isOccupied(n)) {
		return annotateGuard
	}
	return next
}

// nextActionLeaving is nextAction for a node whose host is about to be deleted.
func nextActionLeaving(n *client.Node, guard *object) action {
	active := n.Drain != nil && n.Drain.DoneAt.IsZero()
	switch {
	case n.State == "down": // its sandboxes may still run
	case active && !n.Drain.All && !n.Drain.Force:
		return drainAll
	case active && guard == nil:
		return createGuard
	case active:
	case !isEmptied(n) || n.StateAt.After(n.Drain.DoneAt): // a drain also ends while its node is down
		return drainAll
	case guard != nil:
		return deleteGuard
	}
	return noAction
}

// annotateGuard lets autoscalers choose a node's host only while nothing runs there.
func (c *Controller) annotateGuard(ctx context.Context, n *client.Node, guard *object) error {
	annotations := map[string]any{safeToEvict: "true", doNotDisrupt: nil}
	if isOccupied(n) {
		annotations = map[string]any{safeToEvict: "false", doNotDisrupt: "true"}
	}
	return c.Kubernetes.call(ctx, http.MethodPatch, c.Kubernetes.path("pods/"+guard.Metadata.Name), map[string]any{"metadata": map[string]any{"annotations": annotations}}, nil)
}
