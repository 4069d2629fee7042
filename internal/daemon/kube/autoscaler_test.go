package kube

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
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
		"taint removed":              {client.Node{Cordoned: true, CordonOwner: cordonOwner, Drain: moving}, plain, pinning, uncordon},
		"host is being deleted":      {client.Node{Cordoned: true, CordonOwner: cordonOwner, Drain: done}, nil, nil, noAction},
		"host is gone":               {client.Node{Drain: done, State: "down"}, nil, nil, removeNode},
		"host is gone without drain": {client.Node{State: "down"}, nil, nil, noAction},
	} {
		if got := decide(&tc.node, tc.host, tc.guard, ""); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

// TestSyncNodes runs one round against a fake of both APIs, with a tainted host and an empty one.
func TestSyncNodes(t *testing.T) {
	labels := `"labels":{"` + releaseLabel + `":"a"}`
	responses := map[string]string{
		"/v1/nodes":                  `[{"id":"n1","name":"tainted","sandboxes":1,` + labels + `},{"id":"n2","name":"empty",` + labels + `}]`,
		"/api/v1/nodes":              `{"items":[{"metadata":{"name":"tainted"},"spec":{"taints":[{"key":"karpenter.sh/disrupted"}]}},{"metadata":{"name":"empty"}}]}`,
		"/api/v1/namespaces/ns/pods": `{"items":[{"metadata":{"name":"guard-2"},"spec":{"nodeName":"empty"}}]}`,
	}
	writes := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Method != http.MethodGet {
			writes <- r.Method + " " + r.URL.Path + " " + strings.TrimSpace(string(body))
		}
		_, _ = io.WriteString(w, cmp.Or(responses[r.URL.Path], "{}"))
	}))
	defer server.Close()
	c := &Controller{Kubernetes: &API{server.URL, "ns", os.DevNull, server.Client()}, Cluster: client.New(server.URL, "key"), Release: "a"}
	if err := c.syncNodes(t.Context()); err != nil {
		t.Fatal(err)
	}
	close(writes)
	for _, want := range []string{
		`POST /v1/nodes/n1/drain {"reason":"cordoned in Kubernetes","cordon_owner":"kubernetes","all":true}`,
		`PATCH /api/v1/namespaces/ns/pods/guard-2 {"metadata":{"annotations":{"cluster-autoscaler.kubernetes.io/safe-to-evict":"true","karpenter.sh/do-not-disrupt":null}}}`,
		"",
	} {
		if got := <-writes; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
