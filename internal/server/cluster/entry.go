package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// MayReport reports whether a node may report on a sandbox: it created it, has it now, or took part in a move. at is nil if the sandbox was
// never moved.
func MayReport(at *types.Placement, box *types.Sandbox) bool {
	if at == nil {
		return box.ID.Node() == box.NodeID
	}
	return at.Node == box.NodeID || box.ID.Node() == box.NodeID || slices.Contains(at.Stale, box.NodeID)
}

// IsActive reports whether a sandbox would be lost with its node. A paused sandbox would not, and the placement decides for one that is
// being moved.
func IsActive(e *Entry) bool {
	switch e.Sandbox.State {
	case types.StateRunning, types.StateCreating, types.StatePausing, types.StateResuming, types.StateStopping:
		return true
	case types.StatePaused, types.StateStopped, types.StateMigrating, types.StateLost, types.StateFailed, types.StateDeleted:
	}
	return false
}

// IsLostWithNode reports whether a sandbox is marked lost because its node is down.
func IsLostWithNode(e *Entry) bool { return e.StateBeforeLoss != "" }

// position is the sort key of a sandbox: start time, then ID.
type position struct {
	At int64 // nanoseconds of Unix time
	id types.SandboxID
}

// PositionOf returns the sort key of a sandbox.
func PositionOf(b *types.Sandbox) position {
	if b.StartedAt.IsZero() {
		return position{id: b.ID}
	}
	return position{At: b.StartedAt.UnixNano(), id: b.ID}
}

func (p position) compare(o position) int {
	return cmp.Or(cmp.Compare(p.At, o.At), cmp.Compare(p.id, o.id))
}

// Entry is one sandbox in the index. An indexed entry is immutable: updates replace it.
type Entry struct {
	Sandbox types.Sandbox
	// Sequence is the sequence number of the node's report, or 0 if the entry came from a command's response.
	Sequence int64
	// Epoch identifies the node registration under which the entry was reported.
	Epoch int64
	// Final means that the server has deleted the sandbox. Any further report from the node is stale.
	Final bool
	// StateBeforeLoss is the sandbox's state when its node went down. It is restored if the node returns, and is otherwise empty.
	StateBeforeLoss types.SandboxState
	// causeBeforeLoss and reasonBeforeLoss belong to that state. Another leader gets them from the node's first report.
	causeBeforeLoss  types.Cause
	reasonBeforeLoss string
}

// MarkLostWithNode records that the sandbox's node is down.
func (e *Entry) MarkLostWithNode(reason string, at time.Time) {
	b := &e.Sandbox
	e.StateBeforeLoss, e.causeBeforeLoss, e.reasonBeforeLoss = b.State, b.Cause, b.Reason
	b.State, b.Cause, b.Reason, b.EndedAt = types.StateLost, types.CauseNodeDown, reason, at
}

// MarkFound reverts MarkLostWithNode.
func (e *Entry) MarkFound() {
	b := &e.Sandbox
	b.State, b.Cause, b.Reason, b.EndedAt, e.StateBeforeLoss = e.StateBeforeLoss, e.causeBeforeLoss, e.reasonBeforeLoss, time.Time{}, ""
}

// Position returns the entry's sort key.
func (e *Entry) Position() position { return PositionOf(&e.Sandbox) }

// chunkLen is the maximum number of entries in a chunk.
const chunkLen = 512

// ordered is a list of entries, oldest first. It is split into chunks so that an insertion moves few entries. New sandboxes are appended,
// which is cheapest.
type ordered struct {
	chunks [][]*Entry // none is empty
}

// chunkOf returns the first chunk whose last entry is not before p.
func (o *ordered) chunkOf(p position) int {
	i, _ := slices.BinarySearchFunc(o.chunks, p, func(c []*Entry, p position) int { return c[len(c)-1].Position().compare(p) })
	return i
}

func find(chunk []*Entry, p position) (int, bool) {
	return slices.BinarySearchFunc(chunk, p, func(e *Entry, p position) int { return e.Position().compare(p) })
}

// put inserts e, or replaces the entry with the same key.
func (o *ordered) put(e *Entry) {
	p := e.Position()
	c := o.chunkOf(p)
	if c == len(o.chunks) {
		if c == 0 || len(o.chunks[c-1]) == chunkLen {
			o.chunks = append(o.chunks, make([]*Entry, 0, 8))
			c++
		}
		o.chunks[c-1] = append(o.chunks[c-1], e)
		return
	}
	i, there := find(o.chunks[c], p)
	if there {
		o.chunks[c][i] = e
		return
	}
	o.chunks[c] = slices.Insert(o.chunks[c], i, e)
	if len(o.chunks[c]) > chunkLen {
		left, right := slices.Clone(o.chunks[c][:chunkLen/2]), slices.Clone(o.chunks[c][chunkLen/2:])
		o.chunks[c] = left
		o.chunks = slices.Insert(o.chunks, c+1, right)
	}
}

func (o *ordered) remove(p position) {
	c := o.chunkOf(p)
	if c == len(o.chunks) {
		return
	}
	i, there := find(o.chunks[c], p)
	if !there {
		return
	}
	o.chunks[c] = slices.Delete(o.chunks[c], i, i+1)
	if len(o.chunks[c]) == 0 {
		o.chunks = slices.Delete(o.chunks, c, c+1)
	}
}

// ascend calls f with the entries after p, the oldest first, until f returns false.
func (o *ordered) ascend(p position, f func(*Entry) bool) {
	for c := o.chunkOf(p); c < len(o.chunks); c++ {
		chunk := o.chunks[c]
		i, there := find(chunk, p)
		if there {
			i++
		}
		for _, e := range chunk[i:] {
			if !f(e) {
				return
			}
		}
	}
}

// descend calls f with the entries before p, the newest first, until f returns false.
func (o *ordered) descend(p position, f func(*Entry) bool) {
	c := o.chunkOf(p)
	if c == len(o.chunks) {
		c--
	}
	for ; c >= 0; c-- {
		chunk := o.chunks[c]
		i, _ := find(chunk, p)
		for i--; i >= 0; i-- {
			if !f(chunk[i]) {
				return
			}
		}
	}
}

// grouped has one ordered list per key. No list is empty.
type grouped[K comparable] map[K]*ordered

func (g grouped[K]) put(key K, e *Entry) {
	if g[key] == nil {
		g[key] = &ordered{}
	}
	g[key].put(e)
}

func (g grouped[K]) remove(key K, e *Entry) {
	if own := g[key]; own != nil {
		if own.remove(e.Position()); len(own.chunks) == 0 {
			delete(g, key)
		}
	}
}
