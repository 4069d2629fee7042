package kube

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// `kubectl drain` ignores the pods of a DaemonSet. Each node therefore has a guard: an ordinary pod that does not exit when it is evicted.
// Its eviction starts the node's drain, and the controller deletes it only when the node is empty.

// cordonOwner marks the cordons that the controller may undo.
const cordonOwner = string(types.CordonKubernetes)

// versionAnnotation is the version of the leader that created a guard. Guards thus get a new image only after a server has run it.
const versionAnnotation = "cloister.dev/version"

// action is the controller's next step for a node.
type action string

const (
	noAction      action = ""
	cordon        action = "cordon"
	uncordon      action = "uncordon"
	drain         action = "drain"
	createGuard   action = "create guard"
	deleteGuard   action = "delete guard"
	replaceGuard  action = "replace guard"
	annotateGuard action = "annotate guard"
	drainAll      action = "drain all"
	removeNode    action = "remove node"
)

// nextAction decides on a node. guard is nil if the node has none, and version is that of the leader.
func nextAction(n *client.Node, unschedulable bool, guard *object, version string) action {
	evicted := guard != nil && guard.Metadata.DeletionTimestamp != ""
	ended := n.Drain != nil && !n.Drain.DoneAt.IsZero()
	moved := unschedulable && ended && n.Drain.Error == "" && n.Sandboxes == 0
	drained := moved && n.VMMemoryBytes == 0
	switch {
	case unschedulable && !n.Cordoned:
		return cordon
	case !unschedulable && n.Cordoned && n.CordonOwner == cordonOwner:
		return uncordon
	case evicted && !unschedulable, guard != nil && !evicted && guard.Status.Phase == "Failed":
		return deleteGuard
	case n.State == "down": // its sandboxes may still run
	case guard == nil && unschedulable && n.Drain == nil: // a short --grace-period has killed the guard
		return drain
	case guard == nil && !drained:
		return createGuard
	case moved && !drained: // a drain does not move VMs, so the operator must
	case evicted && drained && !n.StateAt.After(n.Drain.DoneAt): // a drain also ends while its node is down
		return deleteGuard
	case evicted && (n.Drain == nil || ended):
		return drain
	case guard != nil && !unschedulable && guard.Metadata.Annotations[versionAnnotation] != version:
		return replaceGuard
	}
	return noAction
}

func (c *Controller) syncNodes(ctx context.Context) error {
	nodes, err := c.Cluster.ListNodes(ctx)
	guards, guardsErr := c.pods(ctx, "guard") // first, because a drain cordons before it evicts
	hosts, hostsErr := c.Kubernetes.list(ctx, "/api/v1/nodes")
	if err = errors.Join(err, guardsErr, hostsErr); err != nil {
		return err
	}
	guardOf, hostOf := map[string]*object{}, map[string]*object{}
	for i := range hosts {
		hostOf[hosts[i].Metadata.Name] = &hosts[i]
	}
	for i := range guards {
		guardOf[guards[i].Spec.NodeName] = &guards[i]
	}
	for _, n := range nodes {
		if n.Labels[releaseLabel] == c.Release {
			err = errors.Join(err, c.apply(ctx, decide(&n, hostOf[n.Name], guardOf[n.Name], c.Version), &n, guardOf[n.Name]))
			delete(guardOf, n.Name)
		}
	}
	for _, guard := range guardOf { // their nodes were removed
		err = errors.Join(err, c.apply(ctx, deleteGuard, nil, guard))
	}
	return err
}

func (c *Controller) apply(ctx context.Context, a action, n *client.Node, guard *object) (err error) {
	switch a {
	case noAction:
	case cordon:
		_, err = c.Cluster.UpdateNode(ctx, n.ID, client.UpdateNodeRequest{Cordoned: new(true), Reason: types.ReasonKubernetesCordon, CordonOwner: cordonOwner})
	case uncordon:
		_, err = c.Cluster.UpdateNode(ctx, n.ID, client.UpdateNodeRequest{Cordoned: new(false)})
	case drain:
		_, err = c.Cluster.DrainNode(ctx, n.ID, client.DrainNodeRequest{Reason: n.CordonReason, CordonOwner: n.CordonOwner})
	case drainAll:
		req := client.DrainNodeRequest{All: true, Reason: types.ReasonKubernetesCordon, CordonOwner: cordonOwner}
		if n.Cordoned {
			req.Reason, req.CordonOwner = n.CordonReason, n.CordonOwner
		}
		_, err = c.Cluster.DrainNode(ctx, n.ID, req)
	case removeNode:
		err = c.Cluster.RemoveNode(ctx, n.ID, false)
	case annotateGuard:
		err = c.annotateGuard(ctx, n, guard)
	case createGuard:
		err = c.createGuard(ctx, n)
	case replaceGuard:
		err = errors.Join(c.apply(ctx, deleteGuard, n, guard), c.createGuard(ctx, n))
	case deleteGuard:
		err = c.Kubernetes.call(ctx, http.MethodDelete, c.Kubernetes.path("pods/"+guard.Metadata.Name+"?gracePeriodSeconds=0"), nil, nil)
	}
	return err
}

// createGuard creates a pod from the chart's PodTemplate. That owns it, because `kubectl drain` rejects pods without a controller.
func (c *Controller) createGuard(ctx context.Context, n *client.Node) error {
	var from struct {
		Metadata struct{ Name, UID string }
		Template struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     map[string]any
		}
	}
	pod := &from.Template
	pod.Metadata.Annotations, pod.Spec = map[string]string{versionAnnotation: c.Version}, map[string]any{"nodeName": n.Name} // the template adds to both
	if err := c.Kubernetes.call(ctx, http.MethodGet, c.Kubernetes.path("podtemplates/"+c.Release+"-guard"), nil, &from); err != nil {
		return err
	}
	metadata := map[string]any{
		"name": from.Metadata.Name + "-" + n.ID, "labels": pod.Metadata.Labels, "annotations": pod.Metadata.Annotations,
		"ownerReferences": []map[string]any{{"apiVersion": "v1", "kind": "PodTemplate", "name": from.Metadata.Name, "uid": from.Metadata.UID, "controller": true}},
	}
	return c.Kubernetes.call(ctx, http.MethodPost, c.Kubernetes.path("pods"), map[string]any{"metadata": metadata, "spec": pod.Spec}, nil)
}

// guardTimeout is how long an evicted guard waits after an uninstall.
const guardTimeout = time.Minute

// Guard is the process of a guard pod. After ctx is done, it blocks for as long as the release is installed, even if no server responds.
// server is the HOST:PORT of the servers' Service.
func Guard(ctx context.Context, release, server string, lookup func(ctx context.Context, host string) ([]string, error)) {
	host, _, _ := net.SplitHostPort(server) // the chart sets it
	_, domain, _ := strings.Cut(host, ".")
	<-ctx.Done()
	ctx = context.WithoutCancel(ctx)
	for seen := time.Now(); time.Since(seen) < guardTimeout; retry.Wait(ctx, syncInterval) {
		// Unlike the servers' headless Service, that of the API has an address even without pods.
		_, err := lookup(ctx, release+"-api."+domain+".")
		if e, ok := errors.AsType[*net.DNSError](err); !ok || !e.IsNotFound {
			seen = time.Now()
		}
	}
}
