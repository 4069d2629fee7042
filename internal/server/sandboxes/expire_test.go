package sandboxes_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// lastChange returns the type of a node's newest change.
func lastChange(n *servertest.Node) string {
	all := n.Changes(0)
	return all[len(all)-1].GetType()
}

// TestOnlyLeaderOwnsTimeouts checks that nodes leave timeouts to a server only while it is the leader.
func TestOnlyLeaderOwnsTimeouts(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	n := servertest.NewNode("bbbbbb")
	resp, err := c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: string(n.ID)})
	if err != nil {
		t.Fatal(err)
	}
	for _, leading := range []bool{false, true, false} {
		c.Sandboxes.SetLeader(leading)
		got, err := c.Nodes.Report(t.Context(), &nodev1.ReportRequest{NodeId: string(n.ID), Epoch: resp.GetEpoch(), Full: true})
		if err != nil || got.GetDecides().AsDuration() > 0 != leading {
			t.Errorf("leading %t: %v, %v", leading, got.GetDecides(), err)
		}
	}
}

// TestPauseExpired checks that an expired sandbox is paused, but not while it is in use or by a stale decision.
func TestPauseExpired(t *testing.T) {
	servertest.WithLocalProxy(t, func(t *testing.T, c *servertest.Cluster, p *servertest.LocalProxy) {
		t.Helper()
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, AutoPause: true, AutoResume: true, IdleTimeout: true})
		sleepAndWait(time.Hour)
		p.Use(box.ID, 1)
		if err := c.Sandboxes.PauseExpired(t.Context(), servertest.IdleDecision(&box)); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("while a request is open: %v", err)
		}
		if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StateRunning || got.Reason != "" {
			t.Errorf("after the rejected pause: %s: %s", got.State, got.Reason)
		}
		p.Use(box.ID, 0)
		sleepAndWait(59 * time.Second)
		if err := c.Sandboxes.PauseExpired(t.Context(), servertest.IdleDecision(&box)); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("with activity within the idle timeout: %v", err)
		}
		sleepAndWait(2 * time.Second)
		stale := servertest.IdleDecision(&box)
		stale.Generation--
		if err := c.Sandboxes.PauseExpired(t.Context(), stale); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("a stale decision: %v", err)
		}
		if err := c.Sandboxes.PauseExpired(t.Context(), servertest.IdleDecision(&box)); err != nil {
			t.Fatal(err)
		}
		if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StatePaused || got.Reason == "" || lastChange(c.Node) != "paused" {
			t.Errorf("after expiry: %s: %s, %s", got.State, got.Reason, lastChange(c.Node))
		}
		if _, err := c.Sandboxes.Wake(t.Context(), box.ID); err != nil {
			t.Fatal(err)
		}
		if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StateRunning || got.Reason != "" || time.Until(got.EndAt) != time.Minute {
			t.Errorf("after wake: %s: %s, expires in %s", got.State, got.Reason, time.Until(got.EndAt))
		}
	})
}

// TestExpire checks that an expired sandbox is killed, and which concurrent commands take precedence.
func TestExpire(t *testing.T) {
	servertest.WithLocalProxy(t, func(t *testing.T, c *servertest.Cluster, p *servertest.LocalProxy) {
		t.Helper()
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute})
		p.Use(box.ID, 1)
		late := servertest.IdleDecision(&box)
		late.Forced = true
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Hour); err != nil {
			t.Fatal(err)
		}
		if err := c.Sandboxes.Expire(t.Context(), late); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("Expire after the timeout was extended: %v", err)
		}
		late.Generation++
		if err := c.Sandboxes.Expire(t.Context(), late); err != nil || lastChange(c.Node) != "timed_out" {
			t.Errorf("after expiry: %v, %s", err, lastChange(c.Node))
		}
		if err := c.Sandboxes.Expire(t.Context(), late); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("second Expire: %v, want ErrNotFound", err)
		}
	})
}

// TestOverdueProxyReportBlocksPause checks that no sandbox is paused while a proxy's report is overdue.
func TestOverdueProxyReportBlocksPause(t *testing.T) {
	servertest.WithLocalProxy(t, func(t *testing.T, c *servertest.Cluster, _ *servertest.LocalProxy) {
		t.Helper()
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, AutoPause: true})
		servertest.ReportActivity(t, c.Server, 1, true)
		if err := c.Sandboxes.PauseExpired(t.Context(), servertest.IdleDecision(&box)); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("with an overdue proxy report: %v", err)
		}
	})
}

// TestIdleTemplate checks that a template can enable idle timeouts for its sandboxes.
func TestIdleTemplate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, on := range []bool{true, false} {
		if _, err := c.Templates.ChangeTemplate(t.Context(), "base", templates.TemplateChange{IdleTimeout: &on}); err != nil {
			t.Fatal(err)
		}
		if box := servertest.MustCreate(t, c, servertest.MinuteRequest()); box.IdleTimeout != on {
			t.Errorf("template %t: idle timeout is %t", on, box.IdleTimeout)
		}
	}
}

// sleepAndWait sleeps for d, and waits for the work that is due at that exact time.
func sleepAndWait(d time.Duration) {
	servertest.Sleep(d)
	synctest.Wait()
}

// TestActivityExtendsIdleTimeout checks that activity from any source extends an idle timeout.
func TestActivityExtendsIdleTimeout(t *testing.T) {
	servertest.WithLocalProxy(t, func(t *testing.T, c *servertest.Cluster, p *servertest.LocalProxy) {
		t.Helper()
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute, IdleTimeout: true})
		fixed := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Minute})
		ends := func(when string, id types.SandboxID, want time.Duration) {
			t.Helper()
			got, err := c.Sandboxes.Get(t.Context(), id)
			page, listErr := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{})
			i := slices.IndexFunc(page.Sandboxes, func(b types.Sandbox) bool { return b.ID == id })
			if err != nil || listErr != nil || time.Until(got.EndAt) != want || time.Until(page.Sandboxes[i].EndAt) != want {
				t.Errorf("%s: expires in %s, want %s (%v, %v)", when, time.Until(got.EndAt), want, err, listErr)
			}
		}
		ends("at first", box.ID, time.Minute)
		sleepAndWait(50 * time.Second)
		p.Use(box.ID, 1)
		p.Use(fixed.ID, 1)
		sleepAndWait(2 * time.Second)
		ends("in use", box.ID, time.Minute)
		ends("in use, with a fixed end", fixed.ID, 8*time.Second)
		p.Use(box.ID, 0)
		sleepAndWait(10 * time.Second)
		ends("ten seconds after its use", box.ID, 50*time.Second)
		c.Node.SetBusy(box.ID)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		ends("at work", box.ID, time.Minute)
		c.Node.SetBusy()
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		sleepAndWait(time.Second)
		ends("a second after its work", box.ID, 59*time.Second)
	})
}
