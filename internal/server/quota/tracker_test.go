package quota

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const gib = 1 << 30

func small() types.Resources {
	return types.Resources{MilliCPU: 1000, MemoryBytes: gib, DiskBytes: 4 * gib}
}

func box(id types.SandboxID, state types.SandboxState) *types.Sandbox {
	return &types.Sandbox{ID: id, Project: "course", State: state, Resources: small()}
}

func TestLimits(t *testing.T) {
	for _, tt := range []struct {
		quota types.Quota
		says  string
	}{
		{types.Quota{Sandboxes: 2}, "it uses 2 of 2 running sandboxes, and this request needs 1 more"},
		{types.Quota{MilliCPU: 2500}, "it uses 2 of 2.5 CPUs, and this request needs 1 more"},
		{types.Quota{MemoryBytes: 5 * gib / 2}, "it uses 2 GiB of 2.5 GiB memory, and this request needs 1 GiB more"},
		{types.Quota{DiskBytes: 8 * gib}, "it uses 8 GiB of 8 GiB disk, and this request needs 4 GiB more"},
	} {
		b := NewTracker()
		b.Set("course", tt.quota)
		ask := Request{Project: "course", Size: small()}
		for range 2 {
			if _, err := b.Take(t.Context(), ask); err != nil {
				t.Fatalf("%+v: %v", tt.quota, err)
			}
		}
		_, err := b.Take(t.Context(), ask)
		if !errors.Is(err, errdefs.ErrExhausted) || errdefs.CodeOf(err) != errdefs.CodeQuota || !strings.Contains(err.Error(), tt.says) || !strings.Contains(err.Error(), "administrator") {
			t.Errorf("%+v: %v; want %q", tt.quota, err, tt.says)
		}
		if _, err := b.Take(t.Context(), Request{Size: small()}); err != nil {
			t.Errorf("another project: %v", err)
		}
	}
}

// TestBurst sends concurrent requests whose reports arrive before or after their responses. Exactly the quota must be admitted.
func TestBurst(t *testing.T) {
	const room = 20
	b := NewTracker()
	b.Set("course", types.Quota{Sandboxes: room})
	var all sync.WaitGroup
	var made atomic.Int64
	for i := range 100 {
		all.Go(func() {
			place, err := b.Take(t.Context(), Request{Project: "course", Size: small()})
			if err != nil {
				return
			}
			made.Add(1)
			id := types.SandboxID(strconv.Itoa(i))
			b.Observe(box(id, types.StateRunning))
			<-time.After(time.Millisecond)
			place.Commit(id)
		})
	}
	all.Wait()
	if _, use := b.Of("course"); made.Load() != room || use.Sandboxes != room {
		t.Errorf("%d admitted, %d counted; want %d", made.Load(), use.Sandboxes, room)
	}
}

// TestReportBeforeResponse checks that a double-counted sandbox does not block the last free slot.
func TestReportBeforeResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewTracker()
		b.Set("course", types.Quota{Sandboxes: 2})
		first, err := b.Take(t.Context(), Request{Project: "course", Size: small()})
		if err != nil {
			t.Fatal(err)
		}
		b.Observe(box("a", types.StateRunning))
		b.Observe(box("b", types.StatePaused))
		go func() {
			<-time.After(50 * time.Millisecond)
			first.Commit("a")
		}()
		if _, err := b.Take(t.Context(), Request{Project: "course", Size: small(), Sandbox: "b"}); err != nil {
			t.Errorf("Take with a free slot: %v", err)
		}
		began := time.Now()
		if _, err := b.Take(t.Context(), Request{Project: "course", Size: small()}); err == nil || time.Since(began) > 0 {
			t.Errorf("Take with a full quota: %v after %s; want an immediate error", err, time.Since(began))
		}
	})
}

// TestUnknownOutcomeKeepsReservation checks that a reservation whose response is lost counts until the node has had time to report.
func TestUnknownOutcomeKeepsReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewTracker()
		b.Set("course", types.Quota{Sandboxes: 1})
		place, err := b.Take(t.Context(), Request{Project: "course", Size: small()})
		if err != nil {
			t.Fatal(err)
		}
		place.CancelLater()
		<-time.After(unknownOutcomeTTL - time.Second)
		if _, err := b.Take(t.Context(), Request{Project: "course", Size: small()}); err == nil {
			t.Error("reservation was released too early")
		}
		<-time.After(2 * time.Second)
		if _, err := b.Take(t.Context(), Request{Project: "course", Size: small()}); err != nil {
			t.Error(err)
		}
	})
}

// TestRetryReusesReservation checks that retries of a create whose response was lost need no second reservation.
func TestRetryReusesReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewTracker()
		b.Set("course", types.Quota{Sandboxes: 1})
		ask := Request{Project: "course", Size: small(), Key: "k"}
		place, err := b.Take(t.Context(), ask)
		if err != nil {
			t.Fatal(err)
		}
		for range 2 {
			place.CancelLater()
			b.Observe(box("a", types.StateRunning))
			<-time.After(unknownOutcomeTTL / 2)
			if place, err = b.Take(t.Context(), ask); err != nil {
				t.Fatalf("retry: %v", err)
			}
		}
		place.Commit("a")
		<-time.After(2 * unknownOutcomeTTL)
		if _, use := b.Of("course"); use.Sandboxes != 1 {
			t.Errorf("%d sandboxes counted, want 1", use.Sandboxes)
		}
		if _, err := b.Take(t.Context(), ask); err == nil {
			t.Error("a second sandbox was admitted")
		}
	})
}

// TestResumed checks that a sandbox counts once through a pause, a resume and a move, whatever is reported meanwhile.
func TestResumed(t *testing.T) {
	b := NewTracker()
	b.Set("course", types.Quota{Sandboxes: 1})
	again := Request{Project: "course", Size: small(), Sandbox: "a"}
	b.Observe(box("a", types.StateRunning))
	place, err := b.Take(t.Context(), again) // the tracker still sees it as running
	if err != nil {
		t.Fatal(err)
	}
	b.Observe(box("a", types.StatePaused)) // it was in fact paused
	if _, err := b.Take(t.Context(), Request{Project: "course", Size: small()}); err == nil {
		t.Error("slot of a resuming sandbox went to another request")
	}
	b.Observe(box("a", types.StateRunning))
	place.Commit("a")
	b.Observe(box("a", types.StateMigrating))
	if _, use := b.Of("course"); use != (types.QuotaUse{Sandboxes: 1, Resources: small()}) {
		t.Errorf("usage while migrating: %+v", use)
	}
	b.Observe(box("a", types.StatePaused))
	b.Observe(box("a", types.StateMigrating))
	if _, use := b.Of("course"); use != (types.QuotaUse{Resources: types.Resources{DiskBytes: 4 * gib}}) {
		t.Errorf("usage while paused and migrating: %+v", use)
	}
	b.Observe(box("b", types.StateRunning))
	if _, err := b.Take(t.Context(), again); errdefs.CodeOf(err) != errdefs.CodeQuota {
		t.Errorf("resume with a full quota: %v", err)
	}
}

// TestTombstoneReleasesQuota ends a sandbox with a tombstone that has only its ID.
func TestTombstoneReleasesQuota(t *testing.T) {
	b := NewTracker()
	b.Observe(box("a", types.StateRunning))
	b.Observe(&types.Sandbox{ID: "a", State: types.StateDeleted})
	for _, p := range []types.Project{"course", ""} {
		if _, use := b.Of(p); use != (types.QuotaUse{}) {
			t.Errorf("project %s still has %+v", p, use)
		}
	}
}

// TestMeter meters a sandbox while it runs, and its disk while it is paused.
func TestMeter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewTracker()
		place, err := b.Take(t.Context(), Request{Project: "course", Size: small()})
		if err != nil {
			t.Fatal(err)
		}
		b.Observe(box("a", types.StateRunning))
		place.Commit("a")
		<-time.After(100 * time.Second)
		b.Observe(box("a", types.StatePaused))
		<-time.After(50 * time.Second)
		want := types.Usage{Project: "course", Sandboxes: 100, CPU: 100, Memory: 100 * gib, Disk: 150 * 4 * gib, Made: 1, Most: 1}
		if got := b.Read(); len(got) != 1 || got[0] != want {
			t.Errorf("%+v; want %+v", got, want)
		}
		b.Observe(box("a", types.StateDeleted))
		if got := b.Read(); len(got) != 0 {
			t.Errorf("later %+v", got)
		}
	})
}

func TestCreatesPerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewTracker()
		b.Set("course", types.Quota{CreatesPerMinute: 3})
		take := func() error {
			place, err := b.Take(t.Context(), Request{Project: "course", Size: small()})
			if err == nil {
				place.Cancel()
			}
			return err
		}
		for range 3 {
			if err := take(); err != nil {
				t.Fatal(err)
			}
			<-time.After(10 * time.Second)
		}
		err := take()
		if errdefs.CodeOf(err) != errdefs.CodeRateLimited || errdefs.RetryAfter(err) != 30*time.Second {
			t.Errorf("%v, retry after %s; want 30s", err, errdefs.RetryAfter(err))
		}
		if _, err := b.Take(t.Context(), Request{Project: "course", Size: small(), Sandbox: "a"}); err != nil {
			t.Errorf("resume was rate-limited like a create: %v", err)
		}
		<-time.After(30 * time.Second)
		if err := take(); err != nil {
			t.Error(err)
		}
		if err := take(); errdefs.RetryAfter(err) != 10*time.Second {
			t.Errorf("%v; want a retry after 10s", err)
		}
	})
}

// TestCounts compares the tracker with a naive model after random operations.
func TestCounts(t *testing.T) {
	states := types.States()
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 1))
		b := NewTracker()
		limit := 1 + random.Int64N(6)
		b.Set("course", types.Quota{Sandboxes: limit})
		known := make(map[types.SandboxID]bool) // whether it runs
		places := make(map[*Reservation]types.SandboxID)
		for step := range 200 {
			id := types.SandboxID(strconv.Itoa(random.IntN(10)))
			switch random.IntN(4) {
			case 0:
				state := states[random.IntN(len(states))]
				if state == types.StateMigrating {
					continue // depends on the previous state: see TestResumed
				}
				b.Observe(box(id, state))
				known[id] = levelOf(state, nothing) == all
			case 1, 2:
				if random.IntN(2) == 0 {
					id = ""
				}
				before := runs(known, places)
				ctx, cancel := context.WithCancel(t.Context())
				cancel() // so that Take does not block
				place, err := b.Take(ctx, Request{Project: "course", Size: small(), Sandbox: id})
				if err == nil {
					places[place] = id
				}
				if after := runs(known, places); err == nil && after > before && after > limit || err != nil && before < limit {
					t.Fatalf("seed %d, step %d: from %d to %d of %d: %v", seed, step, before, after, limit, err)
				}
			case 3:
				for place := range places {
					place.Cancel()
					delete(places, place)
					break
				}
			}
			if _, use := b.Of("course"); use.Sandboxes != runs(known, places) {
				t.Fatalf("seed %d, step %d: %d counted; want %d", seed, step, use.Sandboxes, runs(known, places))
			}
		}
	}
}

// runs counts each sandbox once, plus each reservation without an ID.
func runs(known map[types.SandboxID]bool, places map[*Reservation]types.SandboxID) int64 {
	all, n := make(map[types.SandboxID]bool), int64(0)
	maps.Copy(all, known)
	for _, id := range places {
		if id == "" {
			n++
		} else {
			all[id] = true
		}
	}
	for _, running := range all {
		if running {
			n++
		}
	}
	return n
}

// BenchmarkPlace measures the quota overhead of a create with 1,000 projects and 10,000 sandboxes, also as a share of its 0.3 ms budget.
func BenchmarkPlace(b *testing.B) {
	book := NewTracker()
	for i := range 10_000 {
		p := types.Project("p" + strconv.Itoa(i%1000))
		book.Set(p, types.Quota{Sandboxes: 1 << 40, CreatesPerMinute: 100_000})
		book.Observe(&types.Sandbox{ID: types.SandboxID(strconv.Itoa(i)), Project: p, State: types.StateRunning, Resources: small()})
	}
	for i := 0; b.Loop(); i++ {
		one := box(types.SandboxID("new"+strconv.Itoa(i)), types.StateRunning)
		one.Project = types.Project("p" + strconv.Itoa(i%1000))
		place, err := book.Take(b.Context(), Request{Project: one.Project, Size: one.Resources})
		if err != nil {
			b.Fatal(err)
		}
		book.Observe(one)
		place.Commit(one.ID)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/300_000, "of-0.3ms")
}

func TestInterruptedSandboxKeepsItsQuota(t *testing.T) {
	b := NewTracker()
	b.Set("course", types.Quota{Sandboxes: 1})
	for _, id := range []types.SandboxID{"a", "b"} {
		interrupted := box(id, types.StatePaused)
		interrupted.Interrupted = true
		b.Observe(interrupted)
	}
	if now, _ := b.Fits(Request{Project: "course", Size: small()}); now {
		t.Error("a create fits beside the interrupted sandboxes")
	}
	place, err := b.Take(t.Context(), Request{Project: "course", Size: small(), Sandbox: "a"})
	if err != nil {
		t.Fatalf("resume above the quota: %v", err)
	}
	place.Cancel()
	b.Observe(box("a", types.StatePaused))
	if _, use := b.Of("course"); use.Sandboxes != 1 {
		t.Errorf("usage after a deliberate pause: %+v", use)
	}
}
