package guest

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// Reasons why a reader gets no further output.
var (
	errStalled  = errors.New("this client stopped reading the output while another client was waiting for it: connect to the process again")
	errDetached = errors.New("the stream was given up or has a newer connection")
)

// subscriber is one client's position in the output of a process. The end event counts as one more byte.
type subscriber struct {
	hub *hub
	// resumable means that it acknowledges output, and outlives a connection.
	resumable bool
	// first is its first offset, and missed the number of bytes before that which it has asked for.
	first, missed int64

	// The other fields are guarded by hub.mu.
	next, acked int64
	reader      *reader
	left        time.Time // when its connection ended; zero while it has one
	err         error     // why it was dropped
	broken      bool      // it was dropped before the end of the process, and not by its client
}

// full reports whether the subscriber blocks the process. The caller holds hub.mu.
func (s *subscriber) full() bool {
	end := s.hub.log.end
	return end-s.acked >= resume.Window || s.left.IsZero() && end-s.next >= subscriberQueue
}

// wanted reports whether the subscriber may still ask for events. If crowded, those that have been sent count as received.
func (s *subscriber) wanted(crowded bool) bool {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	return s.err == nil && (s.left.IsZero() || (!crowded || s.next <= s.hub.log.end) && time.Since(s.left) < retention)
}

// update changes the subscriber under the hub's lock.
func (s *subscriber) update(change func()) {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	change()
	s.hub.trim()
	s.hub.notify()
}

func (s *subscriber) acknowledge(offset int64) {
	s.update(func() { s.acked = max(s.acked, min(offset, s.next)) })
}

func (s *subscriber) release() {
	s.update(func() { s.broken, s.err = s.broken || s.orphanedFor(expiryDelay), errDetached })
}

// A caller that gives a stream up says so when it closes the connection, usually within releaseDelay and always within expiryDelay.
const releaseDelay, expiryDelay = 250 * time.Millisecond, 30 * time.Second

// abandoned reports whether the connection ended before the process did, and its caller has neither continued nor given up. A proxy's
// restart does that.
func (s *subscriber) abandoned() bool {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	return s.broken || s.orphanedFor(releaseDelay)
}

// orphanedFor requires hub.mu.
func (s *subscriber) orphanedFor(d time.Duration) bool {
	return s.err == nil && !s.left.IsZero() && s.next <= s.hub.log.end && time.Since(s.left) > d
}

// attach returns a reader from an offset, which replaces the previous one.
func (s *subscriber) attach(offset int64) (*reader, error) {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case s.err != nil:
		return nil, connect.NewError(connect.CodeAborted, fmt.Errorf("process %d: %w", h.pid, s.err))
	case offset < h.log.start:
		delete(h.gaps, s)
		return nil, h.dropped(offset)
	case offset > h.log.end+1 || offset > h.log.end && h.end == nil:
		return nil, connect.NewError(connect.CodeOutOfRange, fmt.Errorf("process %d has written only %d bytes", h.pid, h.log.end))
	}
	if !slices.Contains(h.subs, s) {
		h.subs = append(h.subs, s)
	}
	delete(h.gaps, s)
	s.next, s.acked, s.left, s.reader = offset, offset, time.Time{}, &reader{sub: s, offset: offset}
	h.notify()
	return s.reader, nil
}

// reader is one connection of a subscriber.
type reader struct {
	sub    *subscriber
	offset int64 // after the last event
	buf    []byte
}

// poll returns the next event, which is valid until the next call, or else a channel to wait on. After the end event it returns io.EOF.
func (r *reader) poll() (e *process.ProcessEvent, wait <-chan struct{}, err error) {
	s, h := r.sub, r.sub.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	wasFull := s.full()
	switch {
	case s.err != nil:
		return nil, nil, s.err
	case s.reader != r:
		return nil, nil, errDetached
	case s.next < h.log.end:
		kind, data := h.log.at(s.next)
		r.buf = append(r.buf[:0], data...)
		e, s.next = kind.event(r.buf), s.next+int64(len(data))
	case h.end == nil:
		return nil, h.watch(), nil
	case s.next == h.log.end:
		e, s.next = h.end, s.next+1
	default:
		return nil, nil, io.EOF
	}
	if r.offset = s.next; !s.resumable {
		s.acked = s.next
	}
	if wasFull {
		h.notify()
	}
	return e, nil, nil
}

// close ends the connection.
func (r *reader) close() {
	s := r.sub
	s.update(func() {
		if s.reader == r {
			s.reader, s.left = nil, time.Now()
			if s.resumable && s.err == nil && s.next <= s.hub.log.end {
				s.noteGap(gap{offset: s.acked})
			}
		}
		if !s.resumable {
			s.err = errDetached
		}
	})
}
