package kube

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
)

func TestAutoscalerRemovesHost(t *testing.T) {
	parse := func(text string) *object {
		o := &object{}
		if err := json.Unmarshal([]byte(text), o); err != nil {
			t.Fatal(err)
		}
		return o
	}
	tainted := func(key string) *object {
		return parse(`{"spec":{"taints":[{"key":"` + key + `","effect":"NoSchedule"}]}}`)
	}
	plain, karpenter, deleted := parse(`{}`), tainted("karpenter.sh/disrupted"), parse(`{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}`)
	pinning := parse(`{"metadata":{"annotations":{"cluster-autoscaler.kubernetes.io/safe-to-evict":"false"}}}`)
	yielding := parse(`{"metadata":{"annotations":{"cluster-autoscaler.kubernetes.io/safe-to-evict":"true"}}}`)
	busy, moving, done := client.Node{Sandboxes: 1}, &client.Drain{All: true}, &client.Drain{DoneAt: time.Unix(1, 0)}
	for name, tc := range map[string]struct {
		node        client.Node
		host, guard *object
		want        action
	}{
		"occupied node":              {busy, plain, pinning, noAction},
		"first sandbox":              {busy, plain, yielding, annotateGuard},
		"last sandbox has ended":     {client.Node{}, plain, pinning, annotateGuard},
		"stopped VM":                 {client.Node{VMs: 1}, plain, pinning, noAction},
		"empty node":                 {client.Node{}, plain, yielding, noAction},
		"only a candidate":           {busy, tainted("DeletionCandidateOfClusterAutoscaler"), pinning, noAction},
		"kubectl cordon":             {busy, parse(`{"spec":{"unschedulable":true}}`), pinning, cordon},
		"Karpenter":                  {busy, karpenter, pinning, drainAll},
		"Karpenter deleted a guard":  {busy, karpenter, nil, drainAll},
		"cluster-autoscaler":         {client.Node{}, tainted("ToBeDeletedByClusterAutoscaler"), yielding, drainAll},
		"kubectl delete node":        {busy, deleted, pinning, drainAll},
		"guard stays during a drain": {client.Node{Drain: moving}, karpenter, deleted, noAction},
		"guard lost during a drain":  {client.Node{Drain: moving}, karpenter, nil, createGuard},
		"a drain that leaves VMs":    {client.Node{Drain: &client.Drain{}}, karpenter, pinning, drainAll},
		"an operator's forced drain": {client.Node{Drain: &client.Drain{Force: true}}, karpenter, pinning, noAction},
		"a stopped VM remains":       {client.Node{Drain: done, VMs: 1}, karpenter, pinning, drainAll},
		"the node is down":           {client.Node{Drain: done, State: "down"}, karpenter, deleted, noAction},
		"drained":                    {client.Node{Drain: done}, karpenter, pinning, deleteGuard},
		"drained node gets no guard": {client.Node{Drain: done}, karpenter, nil, noAction},
		"taint removed":              {client.Node{Cordoned: true, CordonReason: cordonReason, Drain: moving}, plain, pinning, uncordon},
		"host is being deleted":      {client.Node{Cordoned: true, CordonReason: cordonReason, Drain: done}, nil, nil, noAction},
		"host is gone":               {client.Node{Drain: done, State: "down"}, nil, nil, removeNode},
		"host is gone without drain": {client.Node{State: "down"}, nil, nil, noAction},
	} {
		if got := decide(&tc.node, tc.host, tc.guard, ""); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
