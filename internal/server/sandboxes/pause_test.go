package sandboxes_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestPauseAndConnect(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	before, _ := c.Nodes.GetNode(t.Context(), "aaaaaa")
	paused := servertest.MustPause(t, c, box.ID)
	if paused.State != types.StatePaused || paused.PausedKind != types.CheckpointMemory || paused.PausedAt.IsZero() || paused.PausedBytes == 0 {
		t.Errorf("paused %+v", paused)
	}
	after, _ := c.Nodes.GetNode(t.Context(), "aaaaaa")
	if room := before.Allocated.Sub(after.Allocated); room != box.Resources {
		t.Errorf("pause released %+v", room)
	}
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "already") {
		t.Errorf("paused twice: %v", err)
	}
	list, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{States: []types.SandboxState{types.StatePaused}})
	if err != nil || len(list.Sandboxes) != 1 || list.Running != 0 {
		t.Errorf("list of paused sandboxes: %+v, %v", list, err)
	}
	again, resumed, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect())
	if err != nil || !resumed || again.State != types.StateRunning || !again.PausedAt.IsZero() {
		t.Errorf("connected to %+v, resumed %t, %v", again, resumed, err)
	}
	again, resumed, err = c.Sandboxes.Connect(t.Context(), box.ID, twoMinuteConnect())
	if err != nil || resumed || time.Until(again.EndAt) < 59*time.Minute {
		t.Errorf("Connect to a running sandbox: expires at %v, resumed %t, %v", again.EndAt, resumed, err)
	}
}

func twoMinuteConnect() sandboxes.ConnectRequest {
	return sandboxes.ConnectRequest{Timeout: 2 * time.Minute}
}

func TestPauseAndResumeErrors(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, "disk"); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("an unknown kind: %v", err)
	}
	if _, err := c.Sandboxes.Resume(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("Resume of a running sandbox: %v", err)
	}
	servertest.MustPause(t, c, box.ID)
	if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Minute); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "is paused") {
		t.Errorf("SetTimeout on a paused sandbox: %v", err)
	}
	if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, sandboxes.ConnectRequest{}); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("no timeout: %v", err)
	}
	if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: time.Minute, Cold: true}); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("cold boot from a memory checkpoint: %v", err)
	}
	c.Node.Room = 1
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "no room") {
		t.Errorf("without capacity: %v", err)
	}
	c.Agents.Set("aaaaaa", nil)
	if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("node is offline: %v", err)
	}
}

// TestPauseWithoutMemory checks a pause that saves only files, and a cold connect.
func TestPauseWithoutMemory(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	req := servertest.MinuteRequest()
	req.AutoPause, req.AutoPauseKind = true, types.CheckpointFiles
	box := servertest.MustCreate(t, c, req)
	if !box.AutoPause || box.AutoPauseKind != types.CheckpointFiles {
		t.Errorf("created %+v", box)
	}
	if box, err := c.Sandboxes.Pause(t.Context(), box.ID, types.CheckpointFiles); err != nil || box.PausedKind != types.CheckpointFiles {
		t.Errorf("%+v, %v", box, err)
	}
	never := false
	got, err := c.Sandboxes.Resume(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: wire.Never, Cold: true, AutoPause: &never})
	if err != nil || got.AutoPause || !got.EndAt.IsZero() {
		t.Errorf("%+v, %v", got, err)
	}
}

// TestConnectWaits checks that Connect waits for a pause or resume in progress.
func TestConnectWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, servertest.MinuteRequest())
		release := c.Node.Hold()
		var g sync.WaitGroup
		g.Go(func() { servertest.MustPause(t, c, box.ID) })
		synctest.Wait()
		for range 10 {
			g.Go(func() {
				if got, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || got.State != types.StateRunning {
					t.Errorf("%s, %v", got.State, err)
				}
			})
		}
		synctest.Wait()
		if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StatePausing {
			t.Errorf("sandbox is %s, want pausing", got.State)
		}
		release()
		g.Wait()
		if n := c.Node.Resumes(); n != 1 {
			t.Errorf("%d resumes for ten connects", n)
		}
	})
}

// TestConcurrentPauses checks that concurrent pauses all succeed, and that a later one fails.
func TestConcurrentPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, servertest.MinuteRequest())
		release := c.Node.Hold()
		var g sync.WaitGroup
		for range 5 {
			g.Go(func() {
				if got, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); err != nil || got.State != types.StatePaused {
					t.Errorf("%s, %v", got.State, err)
				}
			})
		}
		synctest.Wait()
		release()
		g.Wait()
		if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("Pause of a paused sandbox: %v", err)
		}
	})
}

// TestConnectWaitTimesOut checks that the wait times out.
func TestConnectWaitTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, servertest.MinuteRequest())
		release := c.Node.Hold()
		ctx, cancel := context.WithCancel(t.Context())
		go func() { _, _ = c.Sandboxes.Pause(ctx, box.ID, "") }()
		synctest.Wait()
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrConflict) && !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("after its deadline: %v", err)
		}
		cancel()
		release()
		synctest.Wait()
	})
}

// TestKillPaused checks that a killed sandbox disappears immediately, and that a late report does not revive it.
func TestKillPaused(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	servertest.MustPause(t, c, box.ID)
	late := c.Node.Current()
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Fatal(err)
	}
	late[0].Sandbox.Generation += 5
	if err := c.ReportChanges(t, c.Node, late); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("after the late report: %v", err)
	}
	if list, _ := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{}); len(list.Sandboxes) != 0 {
		t.Errorf("%d are listed", len(list.Sandboxes))
	}
	if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("connect: %v", err)
	}
}

// TestPauseReports checks that responses and reports may arrive in any order, and that the history records the pause and the resume.
func TestPauseReports(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	servertest.MustPause(t, c, box.ID)
	old := c.Node.Changes(0)
	if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil {
		t.Fatal(err)
	}
	for _, changes := range [][]*nodev1.Change{old, c.Node.Changes(0), old} {
		if err := c.ReportChanges(t, c.Node, changes); err != nil {
			t.Fatal(err)
		}
		if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StateRunning {
			t.Errorf("state after a report is %s, want running", got.State)
		}
	}
	for _, kind := range []string{"paused", "resumed"} {
		events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{SandboxID: box.ID, Type: kind})
		if err != nil || len(events) != 1 {
			t.Errorf("%d events %s, %v", len(events), kind, err)
		}
	}
}

// TestConnectWithStaleIndex checks that an auto-paused sandbox is resumed even if its pause has not been reported yet.
func TestConnectWithStaleIndex(t *testing.T) {
	for _, way := range []string{"connect", "resume"} {
		t.Run(way, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			box := servertest.MustCreate(t, c, servertest.MinuteRequest())
			c.Node.PauseOnTimeout(t, box.ID)
			var err error
			if way == "resume" {
				_, err = c.Sandboxes.Resume(t.Context(), box.ID, servertest.HourConnect())
			} else {
				_, _, err = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect())
			}
			if err != nil || c.Node.Resumes() != 1 {
				t.Errorf("%d resumes, %v", c.Node.Resumes(), err)
			}
		})
	}
}

func TestPauseWithoutNodeResponse(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.Node.Fail(connect.NewError(connect.CodeUnavailable, errors.New("connection refused")))
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("%v", err)
	}
	c.Node.Fail(nil)
	c.Node.Lose(box.ID)
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("%v", err)
	}
}
