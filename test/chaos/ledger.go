package chaos

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/node/journal"
)

// Belief is the state that a client can rely on after its last operation on a sandbox.
type Belief string

// The possible beliefs.
const (
	// Running and Paused were acknowledged.
	Running Belief = "running"
	Paused  Belief = "paused"
	// Unsure follows a pause or resume that failed or got no response. The sandbox is either running or paused.
	Unsure Belief = "unsure"
	// Doomed follows a kill that failed or got no response. The sandbox may or may not exist.
	Doomed Belief = "doomed"
)

// Box is the client's record of a sandbox.
type Box struct {
	ID    string
	Tag   string
	Token string
	// Address is its address in its network, or empty if it is in no network.
	Address string
	Belief  Belief
	// Excused means that it was running on a host that lost power, so it may be lost.
	Excused bool
	// Ends and EndsBy are the earliest and latest times at which its timeout can expire. They are zero for a long-lived sandbox.
	Ends, EndsBy time.Time
	// Pauses means that it is paused on timeout instead of killed.
	Pauses bool
	// Recovers means that it returns to its recovery point automatically.
	Recovers bool
	// Tried is the last number that the client tried to append to its file. Written are the numbers that were acknowledged.
	Tried   int
	Written []int
	// Saved is the value of Tried at its last acknowledged pause.
	Saved int
	// Reverted are the numbers that a return to a recovery point may have removed.
	Reverted []int
}

// Ledger records what the cluster has acknowledged. It is safe for concurrent use, but only a slot's own goroutine may change that slot's
// Box.
type Ledger struct {
	mu sync.Mutex
	// boxes are the sandboxes by slot. An empty slot has no entry.
	boxes map[int]Box
	// open are the tags of all requested creates, regardless of the response.
	open map[string]struct{}
	// dead are sandboxes whose kill was acknowledged.
	dead map[string]struct{}
	// excused are sandboxes that were running on a host that lost power.
	excused map[string]struct{}
	// reverted has Box.Reverted by sandbox.
	reverted map[string][]int
	creates  int
}

// NewLedger returns an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{boxes: map[int]Box{}, open: map[string]struct{}{}, dead: map[string]struct{}{}, excused: map[string]struct{}{}, reverted: map[string][]int{}}
}

// Tag records and returns a unique tag for the next create. Call it before sending the request.
func (l *Ledger) Tag(slot int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.creates++
	tag := strconv.Itoa(slot) + "-" + strconv.Itoa(l.creates)
	l.open[tag] = struct{}{}
	return tag
}

// Get returns a slot's sandbox.
func (l *Ledger) Get(slot int) (Box, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b, ok := l.boxes[slot]
	b.Reverted = l.reverted[b.ID]
	return b, ok
}

// Set records a slot's sandbox.
func (l *Ledger) Set(slot int, b Box) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.boxes[slot] = b
}

// Drop empties a slot. If killed is true, the sandbox must never appear again.
func (l *Ledger) Drop(slot int, killed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if killed {
		l.dead[l.boxes[slot].ID] = struct{}{}
	}
	delete(l.boxes, slot)
}

// Excuse records sandboxes that were running on a host that lost power.
func (l *Ledger) Excuse(ids ...string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range ids {
		l.excused[id] = struct{}{}
	}
}

// Revert records which writes the sandboxes of a host that lost power may lose: those after their last pause. Only an older point may be
// left of one that has just moved.
func (l *Ledger) Revert(records []journal.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.boxes {
		i := slices.IndexFunc(records, func(r journal.Record) bool { return string(r.ID) == b.ID })
		if i < 0 || len(ran(records[i:i+1])) == 0 {
			continue
		}
		if !records[i].RecoveryPoint.Exists() && records[i].Checkpoint == "" {
			b.Saved = 0
		}
		for n := b.Saved + 1; n <= b.Tried; n++ {
			l.reverted[b.ID] = append(slices.Clip(l.reverted[b.ID]), n)
		}
	}
}

// IsExcused reports whether Excuse was called for a sandbox.
func (l *Ledger) IsExcused(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, ok := l.excused[id]
	return ok
}

const (
	// early is how long before its timeout a sandbox may end. It is the tolerated clock skew.
	early = 3 * time.Second
	// overdue is how long a sandbox may outlive its timeout. A node waits 15 s for the server's decision.
	overdue = 20 * time.Second
)

// mayEnd reports whether the sandbox may have timed out.
func (b *Box) mayEnd(now time.Time) bool { return !b.Ends.IsZero() && now.After(b.Ends.Add(-early)) }

// mustEnd reports whether the sandbox must have timed out.
func (b *Box) mustEnd(now time.Time) bool {
	return !b.Ends.IsZero() && now.After(b.EndsBy.Add(overdue))
}

// Promises is a snapshot of the ledger, which Check compares with a View.
type Promises struct {
	Now   time.Time
	Boxes map[int]Box
	Dead  map[string]struct{}
	Tags  map[string]struct{}
}

// Promises returns a snapshot of everything that was acknowledged so far.
func (l *Ledger) Promises() Promises {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := Promises{Now: time.Now(), Boxes: maps.Clone(l.boxes), Dead: maps.Clone(l.dead), Tags: maps.Clone(l.open)}
	for slot, b := range p.Boxes {
		_, b.Excused = l.excused[b.ID]
		b.Reverted = l.reverted[b.ID]
		p.Boxes[slot] = b
	}
	return p
}

// missing returns the acknowledged numbers that the sandbox's file lacks, and the lines that are duplicated or were never written.
func (b *Box) missing(text string) (lost []int, strange []string) {
	have := map[int]bool{}
	for line := range strings.Lines(text) {
		n, err := strconv.Atoi(strings.TrimSuffix(line, "\n"))
		if err != nil || n < 1 || n > b.Tried || have[n] {
			strange = append(strange, line)
		}
		have[n] = true
	}
	for _, n := range b.Written {
		if !have[n] && !slices.Contains(b.Reverted, n) {
			lost = append(lost, n)
		}
	}
	return lost, slices.Clip(strange)
}
