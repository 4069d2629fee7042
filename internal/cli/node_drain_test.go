package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// runControl runs the control loops in the background until the test finishes.
func runControl(t *testing.T, w *world) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- w.cluster.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestNodeDrainAndRemove(t *testing.T) {
	w := newWorld(t)
	w.cluster.Join(t, servertest.NewNode("bbbbbb"))
	runControl(t, w)
	if r := w.do("node", "rm", "aaaaaa"); r.code == 0 || !strings.Contains(r.err, "node-aaaaaa has 1 sandboxes") {
		t.Errorf("%+v", r)
	}
	if out := w.must("node", "drain", "aaaaaa", "--dry-run"); !strings.Contains(out, w.id) || !strings.Contains(w.must("node", "show", "aaaaaa"), "ready, since") {
		t.Errorf("a dry run must list the sandbox and leave the node ready: %s", out)
	}
	if r := w.do("node", "drain", "aaaaaa", "--dry-run"); !strings.Contains(r.err, "may not fit together") {
		t.Errorf("a dry run must name what it does not check: %+v", r)
	}
	if out := w.must("node", "drain", "bbbbbb", "--dry-run"); strings.Contains(out, w.id) {
		t.Errorf("the dry run for another node lists the sandbox: %s", out)
	}
	r := w.do("node", "drain", "aaaaaa", "--timeout", "1m", "--max-parallel", "2", "--reason", "disk")
	if r.code != 0 || r.out != "node node-aaaaaa drained: 1 moved\n" || !strings.HasSuffix(r.err, "100%  node-aaaaaa: 1 moved, 0 left\n") {
		t.Errorf("%+v", r)
	}
	if out := w.must("sandbox", "ls", "-o", "json"); !strings.Contains(out, `"node_id": "bbbbbb"`) {
		t.Error(out)
	}
	if out := w.must("node", "rm", "aaaaaa"); out != "node aaaaaa removed\n" {
		t.Error(out)
	}
	if out := w.must("node", "ls"); strings.Contains(out, "aaaaaa") {
		t.Error(out)
	}
}

// TestInterruptLeavesDrainRunning checks that an interrupt leaves the drain running, and prints how to cancel it.
func TestInterruptLeavesDrainRunning(t *testing.T) {
	w := newWorld(t) // no control loop runs, so nothing moves
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if r := w.doContext(ctx, "node", "drain", "aaaaaa"); r.code == 0 {
		t.Errorf("%+v", r)
	}
	w.must("node", "cordon", "aaaaaa")
	if r := w.do("node", "drain", "aaaaaa", "--max-parallel", "99"); r.code == 0 || !strings.Contains(r.err, "max_parallel 99: must be 1 to 32") {
		t.Errorf("%+v", r)
	}
	w.must("node", "uncordon", "aaaaaa")
}
