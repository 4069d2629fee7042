package kube

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
)

func TestNextAction(t *testing.T) {
	running, evicted, failed, old := &object{}, &object{}, &object{}, &object{}
	old.Metadata.Annotations = map[string]string{versionAnnotation: "0.3.0"}
	evicted.Metadata.DeletionTimestamp, failed.Status.Phase = "2026-01-01T00:00:00Z", "Failed"
	done, timedOut := &client.Drain{DoneAt: time.Unix(1, 0)}, &client.Drain{DoneAt: time.Unix(1, 0), Error: "timed out"}
	for name, tc := range map[string]struct {
		node          client.Node
		unschedulable bool
		guard         *object
		want          action
	}{
		"new node":                     {want: createGuard},
		"steady":                       {guard: running},
		"upgrade":                      {guard: old, want: replaceGuard},
		"upgrade of a cordoned node":   {client.Node{Cordoned: true}, true, old, noAction},
		"host is gone":                 {node: client.Node{State: "down"}},
		"kubelet rejected the guard":   {guard: failed, want: deleteGuard},
		"guard deleted by hand":        {guard: evicted, want: deleteGuard},
		"kubectl cordon":               {unschedulable: true, guard: running, want: cordon},
		"a cordon moves nothing":       {node: client.Node{Cordoned: true}, unschedulable: true, guard: running},
		"kubectl drain":                {client.Node{Cordoned: true}, true, evicted, drain},
		"drain in progress":            {client.Node{Cordoned: true, Drain: &client.Drain{}}, true, evicted, noAction},
		"drain has ended":              {client.Node{Cordoned: true, Drain: done}, true, evicted, deleteGuard},
		"an earlier drain failed":      {client.Node{Cordoned: true, Drain: timedOut}, true, evicted, drain},
		"the node has returned":        {client.Node{Cordoned: true, Drain: done, StateAt: time.Unix(2, 0)}, true, evicted, drain},
		"sandboxes have returned":      {client.Node{Cordoned: true, Drain: done, Sandboxes: 1}, true, evicted, drain},
		"a VM is running":              {client.Node{Cordoned: true, Drain: done, VMs: 1, VMMemoryBytes: 1 << 30}, true, evicted, noAction},
		"all VMs are stopped":          {client.Node{Cordoned: true, Drain: done, VMs: 1}, true, evicted, deleteGuard},
		"guard lost while a VM runs":   {client.Node{Cordoned: true, Drain: done, VMs: 1, VMMemoryBytes: 1 << 30}, true, nil, createGuard},
		"lost sandboxes may still run": {client.Node{Cordoned: true, Drain: done, State: "down"}, true, evicted, noAction},
		"a short grace period":         {client.Node{Cordoned: true}, true, nil, drain},
		"guard lost during the drain":  {client.Node{Cordoned: true, Drain: &client.Drain{}}, true, nil, createGuard},
		"the node's daemon is down":    {client.Node{Cordoned: true, State: "down"}, true, evicted, noAction},
		"drained node gets no guard":   {node: client.Node{Cordoned: true, Drain: done}, unschedulable: true},
		"kubectl uncordon":             {node: client.Node{Cordoned: true, CordonOwner: cordonOwner}, want: uncordon},
		"an operator's cordon remains": {node: client.Node{Cordoned: true, CordonReason: "new disk"}, guard: running},
	} {
		if got := nextAction(&tc.node, tc.unschedulable, tc.guard, ""); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestGuardExitsOnlyAfterAnUninstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		evicted, cancel := context.WithCancel(t.Context())
		cancel()
		began := time.Now()
		Guard(evicted, "a", "a-servers.ns.svc.cluster.local:3003", func(_ context.Context, host string) ([]string, error) {
			switch since := time.Since(began); {
			case host != "a-api.ns.svc.cluster.local." || since > 2*time.Hour:
				return nil, &net.DNSError{IsNotFound: true}
			case since > time.Hour:
				return nil, &net.DNSError{IsTimeout: true}
			}
			return []string{"192.0.2.1"}, nil
		})
		if got := time.Since(began); got != 2*time.Hour+guardTimeout {
			t.Errorf("the guard exited after %v", got)
		}
	})
}
