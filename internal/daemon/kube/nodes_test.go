package kube

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
)

func TestNextAction(t *testing.T) {
	running, evicted, failed := &object{}, &object{}, &object{}
	evicted.Metadata.DeletionTimestamp, failed.Status.Phase = "2026-01-01T00:00:00Z", "Failed"
	for name, tc := range map[string]struct {
		node          client.Node
		unschedulable bool
		guard         *object
		want          action
	}{
		"new node":                     {want: createGuard},
		"steady":                       {guard: running},
		"host is gone":                 {node: client.Node{State: "down"}},
		"kubelet rejected the guard":   {guard: failed, want: deleteGuard},
		"guard deleted by hand":        {guard: evicted, want: deleteGuard},
		"kubectl cordon":               {unschedulable: true, guard: running, want: cordon},
		"a cordon moves nothing":       {node: client.Node{Cordoned: true}, unschedulable: true, guard: running},
		"kubectl drain":                {client.Node{Cordoned: true}, true, evicted, drain},
		"drain in progress":            {client.Node{Cordoned: true, Drain: &client.Drain{}}, true, evicted, noAction},
		"drain has ended":              {client.Node{Cordoned: true, Drain: &client.Drain{DoneAt: time.Unix(1, 0)}}, true, evicted, deleteGuard},
		"drain of a dead host":         {client.Node{Cordoned: true, State: "down"}, true, evicted, deleteGuard},
		"drained node gets no guard":   {node: client.Node{Cordoned: true}, unschedulable: true},
		"kubectl uncordon":             {node: client.Node{Cordoned: true, CordonReason: cordonReason}, want: uncordon},
		"an operator's cordon remains": {node: client.Node{Cordoned: true, CordonReason: "new disk"}, guard: running},
	} {
		if got := nextAction(&tc.node, tc.unschedulable, tc.guard); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
