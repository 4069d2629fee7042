package nodes_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func mustUpdate(t *testing.T, c *servertest.Cluster, change nodes.NodeChange) cluster.Node {
	t.Helper()
	n, err := c.Nodes.UpdateNode(t.Context(), "node-aaaaaa", change)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestNodeStateEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.DefaultLimits)
		servertest.Run(t, c)
		began := time.Now()
		servertest.Sleep(20 * time.Second)
		n, err := c.Nodes.GetNode(t.Context(), "aaaaaa")
		if err != nil || n.State != types.NodeDown || n.StateAt.Sub(began) != 15*time.Second {
			t.Errorf("%s since %v, %v", n.State, n.StateAt.Sub(began), err)
		}
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(2 * time.Second)
		want := []string{"node_registered", "node_suspect", "node_down", "node_ready"}
		if diff := cmp.Diff(want, servertest.NodeEventTypes(t, c)); diff != "" {
			t.Error(diff)
		}
	})
}

// TestBriefDisconnectEmitsNoEvent checks that a brief disconnect, as in a restart, emits an event only if it persists.
func TestBriefDisconnectEmitsNoEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.DefaultLimits)
		servertest.Run(t, c)
		c.Nodes.NodeUnreachable("aaaaaa")
		servertest.Sleep(2 * time.Second)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(2 * time.Second)
		if diff := cmp.Diff([]string{"node_registered"}, servertest.NodeEventTypes(t, c)); diff != "" {
			t.Errorf("events after an immediate reconnect: %s", diff)
		}
		c.Nodes.NodeUnreachable("aaaaaa")
		servertest.Sleep(20 * time.Second)
		if diff := cmp.Diff([]string{"node_registered", "node_suspect", "node_down"}, servertest.NodeEventTypes(t, c)); diff != "" {
			t.Errorf("events after a lasting disconnect: %s", diff)
		}
		all, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Type: "node_suspect"})
		if err != nil || len(all) != 1 || !strings.HasPrefix(all[0].Message, "node node-aaaaaa is suspect: it stopped or lost its connection, no heartbeat for ") ||
			strings.HasSuffix(all[0].Message, " 0s") || all[0].Fields["from"] != string(types.NodeReady) {
			t.Errorf("%+v, %v", all, err)
		}
	})
}

// TestStoppedNode checks that a node that announced its shutdown is reported as stopped.
func TestStoppedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.DefaultLimits)
		servertest.Run(t, c)
		c.Node.Stopping = true
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		c.Nodes.NodeUnreachable("aaaaaa")
		servertest.Sleep(50 * time.Second)
		all, err := c.Cluster.Events(t.Context(), cluster.EventQuery{})
		if err != nil || len(all) != 3 || all[1].Message != "node node-aaaaaa stopped" ||
			!strings.HasPrefix(all[2].Message, "node node-aaaaaa is down: it stopped ") {
			t.Errorf("%+v, %v", all, err)
		}
	})
}

func TestCordon(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	yes, no := true, false
	n := mustUpdate(t, c, nodes.NodeChange{Cordoned: &yes, Reason: "new disk"})
	if n.State != types.NodeCordoned || n.Settings.Reason != "new disk" || n.StateAt.IsZero() {
		t.Errorf("%+v", n)
	}
	if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "is cordoned") {
		t.Errorf("create: %v", err)
	}
	if _, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Minute}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("fork: %v", err)
	}
	// Existing sandboxes stay usable, because a paused one cannot resume elsewhere.
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, types.CheckpointMemory); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Sandboxes.Resume(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: time.Minute}); err != nil {
		t.Errorf("resume: %v", err)
	}
	c.Restart(t, nil)
	c.Join(t, c.Node)
	if n, err := c.Nodes.GetNode(t.Context(), "aaaaaa"); err != nil || n.State != types.NodeCordoned {
		t.Errorf("after a restart: %s, %v", n.State, err)
	}
	began := time.Now()
	if n := mustUpdate(t, c, nodes.NodeChange{Cordoned: &no}); n.State != types.NodeReady || n.StateAt.Before(began) {
		t.Errorf("uncordoned at %s: %s since %s", began, n.State, n.StateAt)
	}
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	want := []string{"node_registered", "node_cordoned", "node_registered", "node_uncordoned"}
	if diff := cmp.Diff(want, servertest.NodeEventTypes(t, c)); diff != "" {
		t.Error(diff)
	}
}

// TestDrainCountsBeforeFirstRound checks that a drain counts its sandboxes before the first round.
func TestDrainCountsBeforeFirstRound(t *testing.T) {
	c := servertest.NewCluster(t, nil) // the server is not running
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	n, err := c.Nodes.DrainNode(t.Context(), "aaaaaa", nodes.DrainRequest{})
	if err != nil || n.Drain == nil || n.Drain.Left != 1 {
		t.Errorf("%+v, %v", n.Drain, err)
	}
}

func TestLabelsAndTaints(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	zone := "eu"
	n := mustUpdate(t, c, nodes.NodeChange{
		Labels:    map[string]*string{"zone": &zone},
		AddTaints: []types.Taint{{Key: "gpu", Value: "only", Effect: types.NoSchedule}},
	})
	c.Join(t, c.Node) // labels and taints survive a new registration
	n, _ = c.Nodes.GetNode(t.Context(), string(n.ID))
	if n.Labels["zone"] != "eu" || n.Labels["cloister.dev/hostname"] != "node-aaaaaa" || len(n.Settings.Taints) != 1 {
		t.Errorf("labels %v, settings %+v", n.Labels, n.Settings)
	}
	tests := []struct {
		metadata map[string]string
		kind     error
		want     string
	}{
		{nil, errdefs.ErrExhausted, "taint gpu=only:NoSchedule"},
		{map[string]string{cluster.KeyTolerations: "gpu=none"}, errdefs.ErrExhausted, "taint gpu=only"},
		{map[string]string{cluster.KeyTolerations: "gpu=only"}, nil, ""},
		{map[string]string{cluster.KeyTolerations: "*", cluster.KeyNodeSelector: "zone=us"}, errdefs.ErrExhausted, "selector zone=us"},
		{map[string]string{cluster.KeyTolerations: "gpu", cluster.KeyNodeSelector: "zone in (eu,us), cloister.dev/arch=amd64"}, nil, ""},
		{map[string]string{cluster.KeyTolerations: "*", cluster.KeyNodeAffinity: "zone=us*50"}, nil, ""},
		{map[string]string{cluster.KeyNodeSelector: "=eu"}, errdefs.ErrInvalid, "metadata cloister.dev/node-selector"},
		{map[string]string{cluster.KeyTolerations: "a:b"}, errdefs.ErrInvalid, "NoSchedule"},
		{map[string]string{cluster.KeyNodeAffinity: "zone=eu*1000"}, errdefs.ErrInvalid, "-100 to 100"},
	}
	for _, tt := range tests {
		req := servertest.MinuteRequest()
		req.Metadata = tt.metadata
		_, err := c.Sandboxes.Create(t.Context(), req)
		if !errors.Is(err, tt.kind) || (err != nil && !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%v: %v", tt.metadata, err)
		}
	}
	n = mustUpdate(t, c, nodes.NodeChange{Labels: map[string]*string{"zone": nil}, RemoveTaints: []types.Taint{{Key: "gpu"}}})
	if _, ok := n.Labels["zone"]; ok || len(n.Settings.Taints) > 0 {
		t.Errorf("remaining labels %v and taints %v", n.Labels, n.Settings.Taints)
	}
}

func TestUpdateNodeRejectsInvalidChanges(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	bad, own := "no spaces here", "x"
	tests := []struct {
		change nodes.NodeChange
		kind   error
		want   string
	}{
		{nodes.NodeChange{Labels: map[string]*string{"": &own}}, errdefs.ErrInvalid, "key"},
		{nodes.NodeChange{Labels: map[string]*string{"a": &bad}}, errdefs.ErrInvalid, "label a: value"},
		{nodes.NodeChange{Labels: map[string]*string{"cloister.dev/arch": &own}}, errdefs.ErrInvalid, "reserved for Cloister"},
		{nodes.NodeChange{Labels: map[string]*string{"a": nil}}, errdefs.ErrConflict, "label a cannot be removed: it was not set"},
		{nodes.NodeChange{AddTaints: []types.Taint{{Key: "a", Effect: "Never"}}}, errdefs.ErrInvalid, "PreferNoSchedule"},
		{nodes.NodeChange{RemoveTaints: []types.Taint{{Key: "a"}}}, errdefs.ErrConflict, "taint a is not"},
		{nodes.NodeChange{RemoveTaints: []types.Taint{{Key: "a", Effect: "x"}}}, errdefs.ErrInvalid, "effect"},
		{nodes.NodeChange{Reason: strings.Repeat("x", 300)}, errdefs.ErrInvalid, "300 bytes"},
	}
	for _, tt := range tests {
		_, err := c.Nodes.UpdateNode(t.Context(), "aaaaaa", tt.change)
		if !errors.Is(err, tt.kind) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: %v", tt.change, err)
		}
	}
	if _, err := c.Nodes.UpdateNode(t.Context(), "nobody", nodes.NodeChange{}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
	if got := servertest.NodeEventTypes(t, c); len(got) != 1 {
		t.Errorf("events %v", got)
	}
}

// A node with too many recent failures is tried last, until the failures decay.
func TestBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Log = slog.New(slog.DiscardHandler) })
		second := servertest.NewNode("bbbbbb")
		c.Join(t, second)
		c.Node.Fail(connect.NewError(connect.CodeUnavailable, errors.New("connection refused")))
		failures := func() float64 {
			n, err := c.Nodes.GetNode(t.Context(), "aaaaaa")
			if err != nil {
				t.Fatal(err)
			}
			return n.Failures
		}
		for range 100 {
			servertest.MustCreate(t, c, servertest.MinuteRequest())
		}
		if got := failures(); got != 5 {
			t.Errorf("got %v failures, want 5, after which the node is skipped", got)
		}
		second.Fail(connect.NewError(connect.CodeResourceExhausted, errors.New("full")))
		c.Node.Fail(nil)
		servertest.Sleep(31 * time.Second)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		if box := servertest.MustCreate(t, c, servertest.MinuteRequest()); box.NodeID != "aaaaaa" {
			t.Errorf("created at %s", box.NodeID)
		}
		if got := failures(); got > 1.5 {
			t.Errorf("failure count is %v after a success", got)
		}
	})
}

func TestMissingEngineNamesTheCause(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Node.MissingEngines = map[string]string{"qemu-sandbox": "no kernel in /boot\ninstall one"}
	c.Join(t, c.Node)
	req := servertest.MinuteRequest()
	req.Metadata = map[string]string{types.KeyEngine: "qemu"}
	if _, err := c.Sandboxes.Create(t.Context(), req); err == nil || !strings.Contains(err.Error(), "node-aaaaaa cannot run QEMU: no kernel in /boot; install one") {
		t.Errorf("got %v", err)
	}
}
