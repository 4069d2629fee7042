package agent

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// damageImage changes the file of an image, and has the store find that.
func (n *node) damageImage(digest string) {
	path, err := n.images.Path(digest)
	n.m.check(errors.Join(err, os.Chmod(path, 0o600)))
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	n.m.check(err)
	_, err = f.WriteAt([]byte("damage"), baseBytes/2)
	n.m.check(errors.Join(err, f.Close()))
	if err := n.imageStore().Verify(n.m.t.Context(), digest); !errors.Is(err, errdefs.ErrConflict) {
		n.m.t.Fatalf("verify a damaged image: %v", err)
	}
}

func TestNothingStartsFromDamagedImage(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, _, w := withBase(m, other)
		req := request()
		req.ImageDigest = w.image
		fromImage := func(r *agentv1.CreateRequest) { r.ImageDigest = w.image }
		running, paused := n.create(fromImage), n.create(fromImage)
		_, err := n.save(running, "snapshot", kindMemory)
		m.check(errors.Join(err, n.pauseIt(paused, kindMemory)))
		n.damageImage(w.image)

		errs := map[string]error{"rollback": n.rewind(running, "snapshot")}
		_, errs["create"] = n.Create(t.Context(), req)
		req.CheckpointId = "snapshot"
		_, errs["fork"] = n.Create(t.Context(), req)
		_, errs["resume"] = n.resumeIt(paused)
		_, errs["restart"] = n.Resize(t.Context(), &agentv1.ResizeRequest{Id: string(running), Resources: wire.ResourcesToWire(small())})
		for op, err := range errs {
			if err == nil || !strings.Contains(err.Error(), "is damaged") {
				t.Errorf("%s: got %v, want an error that names the damage", op, err)
			}
		}
		n.eventually("a registration with the snapshot", func() bool {
			advanceClock(relistDelay)
			m.server.mu.Lock()
			defer m.server.mu.Unlock()
			return slices.Contains(m.server.registered.GetCheckpointIds(), "snapshot")
		})
		_, err = n.resumeIt(paused, func(r *agentv1.ResumeRequest) { r.AllowDamaged = true })
		if advanceClock(time.Minute); err != nil || n.state(paused) != "running" {
			t.Errorf("a resume that accepts the damage returned %v, and the sandbox is %s", err, n.state(paused))
		}
		if b := n.sandbox(running); b.State != types.StatePaused || b.Cause != types.CauseDamaged || b.Interrupted {
			t.Errorf("the other sandbox is %s, with the cause %q; want it paused for the damage", b.State, b.Cause)
		}
		if !activityOf(running, m).Damaged || !activityOf(paused, m).Damaged {
			t.Error("a sandbox has run on the damaged image without a mark")
		}
	})
}

func TestInterruptedSandboxDoesNotResumeOnDamagedImage(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		n, _, w := withBase(m, other)
		id := n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = w.image })
		_, err := n.Pause(m.t.Context(), &agentv1.PauseRequest{Id: string(id), Cause: string(types.CauseMove)})
		m.check(err)
		n.damageImage(w.image)
		if _, err := n.resumeIt(id, func(r *agentv1.ResumeRequest) { r.Interrupted = true }); err == nil || !strings.Contains(err.Error(), "is damaged") {
			m.t.Errorf("got %v, want an error that names the damage", err)
		}
	})
}

func TestSandboxLeavesReplacedImage(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		n, to, w := withBase(m, other)
		fromPeer := func(r *agentv1.CreateRequest) { r.ImageDigest, r.Peers = w.image, w.add(n) }
		old := to.create(fromPeer)
		to.damageImage(w.image)
		advanceClock(time.Second)
		fresh := to.create(fromPeer)
		if advanceClock(10 * time.Second); !to.sandbox(old).Interrupted {
			m.t.Fatalf("it is %s, and still has the damaged file open", to.state(old))
		}
		_, err := to.resumeIt(old)
		if advanceClock(10 * time.Second); err != nil || to.state(old) != "running" || to.state(fresh) != "running" {
			m.t.Errorf("on the good copy: %v, and they are %s and %s", err, to.state(old), to.state(fresh))
		}
	})
}

func TestDamagedImageIsFetchedAgain(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		other.cfg.WarmMin, other.cfg.WarmMax = 1, 1
		n, to, w := withBase(m, other)
		fromPeer := func(r *agentv1.CreateRequest) { r.ImageDigest, r.Peers = w.image, w.add(n) }
		to.create(fromPeer)
		to.eventually("a warm sandbox", func() bool { return to.warmFrom("") == 1 })
		earlier := other.guests()
		to.damageImage(w.image)
		advanceClock(time.Second)
		if id := to.create(fromPeer); slices.Contains(earlier, id) || to.recordOf(id).State != types.StateRunning {
			t.Errorf("sandbox %s was prestarted from the damaged file", id)
		}
		m.check(to.imageStore().Verify(t.Context(), w.image))
	})
}

// Operators replace the sandboxes on a damaged image when the count rises, also if a good copy arrives at once.
func TestEachDamageOfAnImageIsCounted(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		n, to, w := withBase(m, other)
		fromPeer := func(r *agentv1.CreateRequest) { r.ImageDigest, r.Peers = w.image, w.add(n) }
		wantCount := func(when string, want float64) {
			if got := testutil.ToFloat64(to.metrics.badImages); got != want {
				m.t.Errorf("%s: the count is %v, want %v", when, got, want)
			}
		}
		to.create(fromPeer)
		to.damageImage(w.image)
		wantCount("after the damage", 1)
		to.create(fromPeer)
		to.damageImage(w.image)
		wantCount("after the damage of a new copy", 2)
		to.down()
		other.realImages("")
		to = other.boot()
		wantCount("after a restart", 1)
	})
}

// The server builds the default template again if no node lists its image.
func TestDamagedImageIsNotListedAfterRestart(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		_, to, w := withBase(m, other)
		to.create(func(r *agentv1.CreateRequest) { r.ImageDigest = w.image })
		to.damageImage(w.image)
		to.down()
		other.realImages("")
		other.boot()
		other.server.mu.Lock()
		defer other.server.mu.Unlock()
		if slices.Contains(other.server.registered.GetImageDigests(), w.image) {
			m.t.Error("the node has registered with the damaged image")
		}
	})
}
