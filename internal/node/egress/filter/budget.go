package filter

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"runtime"
	"runtime/metrics"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// budgetInterval is the shortest time between two measurements of the memory.
const budgetInterval = 200 * time.Millisecond

// usage is the memory of one sandbox.
type usage struct {
	sandbox  *sandbox
	bytes    int64
	sessions []sessionUsage
}

type sessionUsage struct {
	session *session
	// weight is its number of shares of the heap: one, and one for each open request.
	weight, bytes int64
}

// enforceBudget resets connections whenever the filter uses more memory than its budget, until ctx is done. It measures instead of limiting
// the number of connections, because an idle one needs a few KiB and a stalled one several MiB.
func (f *Filter) enforceBudget(ctx context.Context) {
	const idleFactor = 50 // measurements take at most 2% of a CPU
	for wait := budgetInterval; retry.Wait(ctx, wait); {
		started := time.Now()
		_, total := f.measure()
		wait = min(max(budgetInterval, idleFactor*time.Since(started)), 2*time.Second)
		if total <= f.budget {
			continue
		}
		runtime.GC() // the last collection may predate the connections that were reset
		if all, total := f.measure(); total > f.budget {
			f.shed(ctx, all, total-f.budget*3/4)
		}
		wait = budgetInterval
	}
}

// measure divides the heap among the sessions, and adds the data in their sockets.
func (f *Filter) measure() (all []*usage, total int64) {
	weights := int64(0)
	for _, sb := range f.all() {
		u := &usage{sandbox: sb}
		for s, upstream := range sb.upstreams() {
			weight := 1 + s.requests.Load()
			u.sessions, weights = append(u.sessions, sessionUsage{s, weight, queuedBytes(s.guest) + queuedBytes(upstream)}), weights+weight
		}
		all = append(all, u)
	}
	heap := heapBytes()
	for _, u := range all {
		for i := range u.sessions {
			u.sessions[i].bytes += heap * u.sessions[i].weight / weights
			u.bytes += u.sessions[i].bytes
		}
		total += u.bytes
	}
	return all, total
}

// shed resets the largest connection of the largest sandbox until excess bytes are free.
func (f *Filter) shed(ctx context.Context, all []*usage, excess int64) {
	for _, u := range all {
		slices.SortFunc(u.sessions, func(a, b sessionUsage) int { return cmp.Compare(b.bytes, a.bytes) })
	}
	const reason = "the node's egress filter is low on memory, and this sandbox uses the most"
	affected := map[*sandbox]int{}
	for excess > 0 {
		u := slices.MaxFunc(all, func(a, b *usage) int { return cmp.Compare(a.bytes, b.bytes) })
		largest := u.sessions[0]
		largest.session.abort(reason)
		u.sessions, u.bytes, excess = u.sessions[1:], u.bytes-largest.bytes, excess-largest.bytes
		affected[u.sandbox]++
	}
	for sb, n := range affected {
		f.log.WarnContext(ctx, "connections reset for lack of memory", slog.String("sandbox_id", string(sb.id)), slog.Int("connections", n))
	}
}

// heapBytes returns the size of the stacks and of the objects that survived the last garbage collection.
func heapBytes() int64 {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return int64(samples[0].Value.Uint64() + samples[1].Value.Uint64()) //nolint:gosec // far below the limit
}

// queuedBytes returns how much data a socket buffers in both directions. c may be nil or closed.
func queuedBytes(c *net.TCPConn) (n int64) {
	if c == nil {
		return 0
	}
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			in, _ := unix.IoctlGetUint32(int(fd), unix.SIOCINQ)
			out, _ := unix.IoctlGetUint32(int(fd), unix.SIOCOUTQ)
			n = int64(in) + int64(out)
		})
	}
	return n
}
