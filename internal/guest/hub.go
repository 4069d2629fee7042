package guest

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

const (
	// recentOutput is how many bytes a process retains for later readers, in addition to what its subscribers have not received.
	recentOutput = 256 << 10
	// subscriberQueue is how many bytes wait for one subscriber. A full queue blocks the process, as a full pipe would.
	subscriberQueue = 256 << 10
	// stallLimit is how long a subscriber with a full queue may block another one.
	stallLimit = 5 * time.Second
	// stallRecheck is how often a stalled subscriber is checked.
	stallRecheck = 500 * time.Millisecond
	// fromNow is the offset of a subscriber that wants no earlier output.
	fromNow = math.MaxInt64
)

// hub retains the output of one process for its subscribers. Without subscribers, old output is dropped and the process keeps running.
type hub struct {
	pid int

	mu      sync.Mutex
	log     outputLog
	expired bool                  // no output is retained for later readers
	end     *process.ProcessEvent // nil until the output is complete
	subs    []*subscriber
	gaps    map[*subscriber]gap
	changed chan struct{} // closed by the next change; nil if nobody waits
}

// subscribe returns a subscriber at the retained offset that is nearest to the given one.
func (h *hub) subscribe(offset int64, resumable bool) *subscriber {
	h.mu.Lock()
	defer h.mu.Unlock()
	at := min(max(offset, h.log.start), h.log.end)
	s := &subscriber{hub: h, resumable: resumable, first: at, missed: max(at-offset, 0), next: at, acked: at}
	h.subs = append(h.subs, s)
	return s
}

// publish adds output. It first waits until every subscriber has room.
func (h *hub) publish(kind outputKind, data []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for since := time.Now(); slices.ContainsFunc(h.subs, (*subscriber).full); h.trim() {
		changed := h.watch()
		h.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(stallRecheck):
		}
		h.mu.Lock()
		if time.Since(since) >= stallLimit {
			h.dropBlocking()
		}
	}
	h.log.append(kind, data)
	h.trim()
	h.notify()
}

// dropBlocking drops the stalled subscribers if another one has read all its output. The caller holds mu.
func (h *hub) dropBlocking() {
	if !slices.ContainsFunc(h.subs, func(s *subscriber) bool { return s.left.IsZero() && s.next == h.log.end && !s.full() }) {
		return
	}
	for _, s := range h.subs {
		if s.full() {
			s.err = errStalled
		}
	}
}

// trim drops the subscribers that are gone, and the output that nobody needs. The caller holds mu.
func (h *hub) trim() {
	h.subs = slices.DeleteFunc(h.subs, func(s *subscriber) bool {
		return s.err != nil || !s.left.IsZero() && time.Since(s.left) > resume.Timeout
	})
	needed := h.log.end
	for _, s := range h.subs {
		needed = min(needed, s.acked)
	}
	if !h.expired {
		needed -= recentOutput
	}
	h.log.dropBefore(needed)
}

// close publishes the last event without blocking. publish must not run concurrently or afterwards.
func (h *hub) close(end *process.ProcessEvent) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.end = end
	h.notify()
}

// outputSize has the bytes that exited processes retain for later readers, and those including their unconfirmed output.
type outputSize struct{ recent, total int64 }

// retainAfter limits the output of an exited process, given what newer ones retain. It adds what it still retains.
func (h *hub) retainAfter(newer *outputSize) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.log.start == h.log.end {
		return
	}
	if newer.total >= unconfirmedOutput { // a client that exits does not confirm the end
		h.subs = slices.DeleteFunc(h.subs, func(s *subscriber) bool { return s.reader == nil && s.next > h.log.end })
	}
	h.expired = h.expired || newer.recent >= endedOutput
	h.trim()
	newer.recent += min(h.log.end-h.log.start, recentOutput)
	newer.total += h.log.end - h.log.start
}

// reset drops a clone's output so far. The clients of its subscribers are connected to the source.
func (h *hub) reset() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.subs {
		s.next, s.acked = h.log.end, h.log.end
	}
	clear(h.gaps)
	h.log.dropBefore(h.log.end)
	h.notify()
}

// watch returns a channel that the next notify closes. The callers of both hold mu.
func (h *hub) watch() <-chan struct{} {
	if h.changed == nil {
		h.changed = make(chan struct{})
	}
	return h.changed
}

func (h *hub) notify() {
	if h.changed != nil {
		close(h.changed)
		h.changed = nil
	}
}
