package pressure

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// host has a floor of 1,000 MiB. Its figures are in MiB.
type host struct {
	*Ledger

	free int64
	held map[types.Project]ProjectUsage
}

func newHost(free int64) *host {
	h := &host{free: free, held: map[types.Project]ProjectUsage{}}
	h.Ledger = newLedger(func() Level { return Level{Free: h.free * mib, Floor: 1000 * mib} }, func(string) error { return errors.ErrUnsupported })
	h.Observe(nil)
	return h
}

// grow changes a project's usage, and takes space from the host.
func (h *host) grow(p types.Project, by, taken int64) {
	h.held[p], h.free = ProjectUsage{Bytes: h.held[p].Bytes + by*mib}, h.free-taken
	h.Observe(h.held)
}

func (h *host) claim(p types.Project) *Claim { return h.Claim(Request{Project: p}) }

// upload writes up to a limit, and returns what was admitted.
func (h *host) upload(p types.Project, limit int64) (n int64) {
	c := h.claim(p)
	defer c.Release()
	for ; n < limit && c.Use(mib) == nil; n++ {
		h.grow(p, 0, 1)
	}
	return n
}

func TestCauseStopsAtTheFloor(t *testing.T) {
	h := newHost(5000)
	h.grow("large", 2500, 2500)
	if h.upload("greedy", 9000); h.free != 1000 {
		t.Errorf("%d MiB are free", h.free)
	}
	for range 100 { // none of this may move the charge
		h.grow("large", 50, 50)
		h.grow("greedy", 800, 0) // a snapshot with reflinks
		h.grow("large", -50, -50)
		h.grow("greedy", -800, 0)
		h.grow("large", 0, -h.upload("large", 20))
	}
	if blocked, open := h.BlockedProjects(); !open || !slices.Equal(blocked, []string{"greedy"}) || !h.MayUseReserve("large") || h.MayUseReserve(UnknownProject) {
		t.Errorf("blocked: %v, open: %v", blocked, open)
	}
	if n := h.upload("large", 9000); n != 333 {
		t.Errorf("the neighbor got %d MiB, want a third of the reserve", n)
	}
	if h.grow("greedy", 0, -1400); h.Charged("greedy") != 0 {
		t.Errorf("%d bytes are still charged", h.Charged("greedy"))
	}
}

func TestLoneProjectGetsNoReserve(t *testing.T) {
	if n := newHost(1010).upload("a", 9000); n != 10 {
		t.Errorf("it got %d MiB", n)
	}
}

func TestManyProjectsLeaveSpace(t *testing.T) {
	h := newHost(2000)
	for i := range 50 {
		h.upload(types.Project(strconv.Itoa(i)), 9000)
	}
	if h.free != 250 {
		t.Errorf("%d MiB are free", h.free)
	}
}

func TestOpenClaimsCount(t *testing.T) {
	h := newHost(9000)
	first := h.claim("a")
	if first.Reserve(7000*mib) != nil || h.claim("a").Reserve(2000*mib) == nil || h.claim("a").Reserve(math.MaxInt64) == nil {
		t.Error("want only the first claim admitted")
	}
	if h.free = 2100; h.claim("b").Reserve(100*mib) != nil {
		t.Error("a claim that is nearly written blocks another project")
	}
	first.Release()
	if first.Reserve(900*mib) != nil || h.claim("a").Reserve(900*mib) != nil {
		t.Error("a finished claim reserves space")
	}
}

func TestProjectSharesOneAllowance(t *testing.T) {
	tr := Tracker{ByProject: true}
	all := []Usage{{ID: "a"}, {ID: "b"}, {ID: "c", Project: "other"}}
	tr.Observe(Level{Free: 990 * mib, Floor: 1000 * mib}, all, time.Time{})
	for i := range all {
		all[i].Bytes = 40 * mib
	}
	if got := tr.Observe(Level{Free: 870 * mib, Floor: 1000 * mib}, all, time.Time{}); !slices.Equal(got, all[:2]) {
		t.Errorf("stops %v", got)
	}
}
