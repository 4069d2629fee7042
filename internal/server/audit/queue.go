package audit

import (
	"crypto/rand"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// maxWaiting limits the queued records, to about 20 MiB.
	maxWaiting = 1 << 16
	// maxUnknown is how many anonymous requests per minute get their own line. The rest are only counted, so that an unauthenticated caller
	// cannot push other records out of the log.
	maxUnknown = 60
	unknownPer = time.Minute
)

// severalRequests is the operation of a record that summarizes many requests.
const severalRequests = "several requests"

// queue holds the records that have not been written yet.
type queue struct {
	// filled has capacity 1 and signals that there may be records.
	filled chan struct{}

	mu      sync.Mutex
	records []Pending
	// issued is the ID of the last record that this queue has numbered.
	issued ID
	// lost counts the records dropped since the last line that reported a loss. lostAll is the total.
	lost, lostAll int64
	// unknown counts the anonymous requests since minute. last is the latest one without its own line.
	unknown int64
	minute  time.Time
	last    Record
	floods  floods
}

func newQueue() queue {
	return queue{filled: make(chan struct{}, 1), issued: ID{Origin: rand.Text()[:originLen]}}
}

func (q *queue) add(r Record) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.endMinute(r.Time)
	if r.Anonymous || r.Status == http.StatusUnauthorized {
		if q.unknown++; q.unknown > maxUnknown {
			q.last = r
			return
		}
	} else if q.floods.absorb(r) {
		return
	}
	q.put(r)
}

// put requires mu.
func (q *queue) put(r Record) {
	if len(q.records) >= maxWaiting {
		q.lost++
		q.lostAll++
		return
	}
	q.issued.Seq++
	q.records = append(q.records, Pending{q.issued, r})
	q.signal()
}

// adopt queues the records of another server. It returns false, and queues none, if they do not fit.
func (q *queue) adopt(all []Pending) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.records)+len(all) > maxWaiting {
		return false
	}
	q.records = append(q.records, all...)
	q.signal()
	return true
}

func (q *queue) signal() {
	select {
	case q.filled <- struct{}{}:
	default:
	}
}

// summarize queues a summary of the counted requests once their minute is over. A zero time forces it, at shutdown.
func (q *queue) summarize(now time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.endMinute(now)
}

// endMinute requires mu.
func (q *queue) endMinute(now time.Time) {
	if !now.IsZero() && now.Sub(q.minute) < unknownPer {
		return
	}
	if more := q.unknown - maxUnknown; more > 0 {
		q.put(Record{
			Time: q.last.Time, Client: q.last.Client, Operation: severalRequests, Status: http.StatusUnauthorized, Times: more,
			Reason: "callers without a valid key; the address is that of the last request",
		})
	}
	for _, r := range q.floods.take(now) {
		q.put(r)
	}
	q.unknown, q.minute = 0, now
}

// peek returns the oldest records. drop removes them once they are written.
func (q *queue) peek(limit int) []Pending {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lost > 0 && len(q.records) < maxWaiting {
		q.put(Record{Time: time.Now().UTC(), Operation: severalRequests, Times: q.lost, Reason: "lost: the audit log was unwritable until the queue overflowed"})
		q.lost = 0
	}
	n := min(limit, len(q.records))
	return q.records[:n:n]
}

func (q *queue) drop(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.records = q.records[n:]; len(q.records) == 0 {
		q.records = nil // free the backing array
	}
}

// discard removes the records that the log has already.
func (q *queue) discard(logged Marks) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.records = slices.DeleteFunc(slices.Clone(q.records), func(p Pending) bool { return logged.cover(p.ID) }) // callers of peek may still read the old slice
}

func (q *queue) lastIssued() ID {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.issued
}

func (q *queue) has(id ID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.ContainsFunc(q.records, func(p Pending) bool { return p.ID == id })
}

func (q *queue) size() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.records)
}

func (q *queue) lostTotal() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lostAll
}
