package sandboxes_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestWakeOnce checks that concurrent wakes resume a sandbox once.
func TestWakeOnce(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	servertest.MustPause(t, c, box.ID)
	release := c.Node.Hold()
	var wait sync.WaitGroup
	for range 100 {
		wait.Go(func() {
			r, err := c.Sandboxes.Wake(t.Context(), box.ID)
			if err != nil || r.State != types.StateRunning {
				t.Errorf("%+v, %v", r, err)
			}
		})
	}
	release()
	wait.Wait()
	if n := c.Node.Resumes(); n != 1 {
		t.Errorf("resumed %d times", n)
	}
	if r, err := c.Sandboxes.Wake(t.Context(), box.ID); err != nil || r.State != types.StateRunning {
		t.Errorf("Wake of a running sandbox: %+v, %v", r, err)
	}
}

// TestWakeTimeout checks that a woken sandbox gets its original timeout, and at least 5 minutes.
func TestWakeTimeout(t *testing.T) {
	for _, tt := range []struct {
		name                string
		created, last, want time.Duration
		idle                bool
	}{
		{"short", 15 * time.Second, 15 * time.Second, 5 * time.Minute, false},
		{"long, shortened since", time.Hour, time.Minute, time.Hour, false},
		{"no timeout", wire.Never, wire.Never, wire.Never, false},
		{"from its last use", time.Minute, 2 * time.Minute, 2 * time.Minute, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, nil)
				req := servertest.AutoResumeRequest()
				req.Timeout, req.IdleTimeout = tt.created, tt.idle
				box := servertest.MustCreate(t, c, req)
				if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, tt.last); err != nil {
					t.Fatal(err)
				}
				servertest.MustPause(t, c, box.ID)
				if _, err := c.Sandboxes.Wake(t.Context(), box.ID); err != nil {
					t.Fatal(err)
				}
				now, err := c.Sandboxes.Get(t.Context(), box.ID)
				got := time.Until(now.EndAt)
				if now.EndAt.IsZero() {
					got = wire.Never
				}
				if err != nil || got != tt.want {
					t.Errorf("expires in %s, %v", got, err)
				}
			})
		})
	}
}

// TestWakeSurvivesCallerCancel checks that a wake continues after its caller cancels.
func TestWakeSurvivesCallerCancel(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	servertest.MustPause(t, c, box.ID)
	release := c.Node.Hold()
	ctx, cancel := context.WithCancel(t.Context())
	first := make(chan error, 1)
	go func() {
		_, err := c.Sandboxes.Wake(ctx, box.ID)
		first <- err
	}()
	seen := types.Route{State: types.StatePaused, Generation: box.Generation + 2, Node: "aaaaaa"}
	for seen.State == types.StatePaused { // until the resume has started
		now, err := c.Routing.Await(t.Context(), box.ID, seen)
		if err != nil {
			t.Fatal(err)
		}
		seen = now
	}
	cancel()
	if err := <-first; !errors.Is(err, context.Canceled) {
		t.Errorf("canceled caller got %v", err)
	}
	release()
	if r, err := c.Sandboxes.Wake(t.Context(), box.ID); err != nil || r.State != types.StateRunning || c.Node.Resumes() != 1 {
		t.Errorf("%+v, %v after %d resumes", r, err, c.Node.Resumes())
	}
}

func TestWakeErrors(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	c.Node.Room = 1
	quiet := servertest.MustCreate(t, c, servertest.MinuteRequest())
	servertest.MustPause(t, c, quiet.ID)
	killed := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	servertest.MustPause(t, c, killed.ID)
	if err := c.Sandboxes.Kill(t.Context(), killed.ID); err != nil {
		t.Fatal(err)
	}
	crowded := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	servertest.MustPause(t, c, crowded.ID)
	files := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	if _, err := c.Sandboxes.Pause(t.Context(), files.ID, types.CheckpointFiles); err != nil {
		t.Fatal(err)
	}
	servertest.MustCreate(t, c, servertest.MinuteRequest()) // uses up the capacity
	tests := []struct {
		name string
		id   types.SandboxID
		kind error
	}{
		{"without auto-resume", quiet.ID, errdefs.ErrConflict},
		{"killed", killed.ID, errdefs.ErrNotFound},
		{"no room", crowded.ID, errdefs.ErrExhausted},
		{"files alone were kept", files.ID, errdefs.ErrConflict},
		{"unknown", "unknown", errdefs.ErrNotFound},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if r, err := c.Sandboxes.Wake(t.Context(), tt.id); !errors.Is(err, tt.kind) {
				t.Errorf("%+v, %v, want %v", r, err, tt.kind)
			}
		})
	}
	if n := c.Node.Resumes(); n != 0 {
		t.Errorf("resumed %d times", n)
	}
}

// TestRejectedWakeIsNotRepeated has the node reject each resume, which also changes the sandbox's generation.
func TestRejectedWakeIsNotRepeated(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	paused := servertest.MustPause(t, c, box.ID)
	c.Node.FailOn("Restore", servertest.Fault{Err: wire.ToConnectError(errdefs.Conflictf("a file was replaced"))})
	release := c.Node.Hold()
	woken := make(chan error, 1)
	go func() {
		_, err := c.Sandboxes.Wake(t.Context(), box.ID)
		woken <- err
	}()
	if _, err := c.Routing.Await(t.Context(), box.ID, paused.Route()); err != nil {
		t.Fatal(err)
	}
	release()
	if err := <-woken; !errors.Is(err, errdefs.ErrConflict) || c.Node.Resumes() != 1 {
		t.Errorf("%v after %d attempts; want a conflict after one", err, c.Node.Resumes())
	}
}

// TestWakeWaitsForPause wakes a sandbox while a pause is in progress.
func TestWakeWaitsForPause(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.AutoResumeRequest())
	release := c.Node.Hold()
	paused := make(chan error, 1)
	go func() {
		_, err := c.Sandboxes.Pause(t.Context(), box.ID, "")
		paused <- err
	}()
	if _, err := c.Routing.Await(t.Context(), box.ID, box.Route()); err != nil { // until it is pausing
		t.Fatal(err)
	}
	woken := make(chan error, 1)
	go func() {
		_, err := c.Sandboxes.Wake(t.Context(), box.ID)
		woken <- err
	}()
	release()
	if err := errors.Join(<-paused, <-woken); err != nil {
		t.Error(err)
	}
	if n := c.Node.Resumes(); n != 1 {
		t.Errorf("resumed %d times", n)
	}
}
