package resume

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// ackEvery is the output between two acknowledgments, in bytes.
	ackEvery = Window / 4
	// releaseFrom is the output of a finished command from which it is worth a request to free the agent's copy, in bytes.
	releaseFrom = 16 << 10
	// The read buffer starts small, because a stream may be idle for hours. An event has at most 32 KiB of output, in base64.
	minBuffer = 2 << 10
	maxBuffer = 64 << 10
)

var errMalformed = errors.New("the guest agent sent a malformed stream")

// stream is the body of a streaming call. It passes on only whole events, so that the next connection can start with the next one.
type stream struct {
	call   *call
	ctx    context.Context //nolint:containedctx // lives as long as the body
	cancel context.CancelFunc

	buf   []byte
	raw   []byte // the part of buf that is not parsed yet
	ready []byte // the part of buf that the caller gets next
	err   error  // what follows raw

	offset atomic.Int64 // after the last whole event, or -1 before the first
	acked  atomic.Int64
	acking atomic.Bool
	exited atomic.Bool // the exit of the process has arrived
	ended  atomic.Bool // the last envelope has begun

	mu     sync.Mutex
	body   io.ReadCloser // only Read replaces it
	closed bool
}

func newStream(ctx context.Context, c *call, body io.ReadCloser) *stream {
	s := &stream{call: c, body: body, buf: make([]byte, minBuffer)}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.offset.Store(-1)
	return s
}

// Read blocks while the stream is interrupted.
func (s *stream) Read(p []byte) (n int, err error) {
	if len(s.ready) == 0 { // the caller has passed on all that it has read
		s.call.passed.Store(s.offset.Load())
	}
	for n < len(p) {
		switch {
		case len(s.ready) > 0:
			copied := copy(p[n:], s.ready)
			n, s.ready = n+copied, s.ready[copied:]
		case s.parse():
		case s.err != nil && s.ended.Load():
			return n, io.EOF // the caller detects a truncated envelope
		case n > 0:
			return n, nil
		case s.err == nil:
			s.fill()
		case errors.Is(s.err, errMalformed) || !s.reconnect():
			return 0, s.failure()
		}
	}
	return n, nil
}

func (s *stream) failure() error {
	s.cancel()
	if errors.Is(s.err, io.EOF) {
		return brokenError{io.ErrUnexpectedEOF}
	}
	return brokenError{s.err}
}

// ErrBroken matches the error of a stream that has ended after a whole event, because it could not be continued.
var ErrBroken = errors.New("the stream cannot be continued")

type brokenError struct{ error }

func (e brokenError) Unwrap() []error { return []error{e.error, ErrBroken} }

// parse moves the next event from raw to ready, if it is whole.
func (s *stream) parse() bool {
	event, offset := s.raw, int64(-1)
	switch {
	case s.ended.Load():
		s.ready, s.raw = event, nil
		return len(event) > 0
	case len(event) >= markLen && event[0] == markFlag:
		event, offset = event[markLen:], int64(binary.BigEndian.Uint64(event[prefixLen:])) //nolint:gosec // a negative one is ignored
	}
	if len(event) < prefixLen || event[0] == markFlag {
		return false
	}
	size, last := prefixLen+int64(binary.BigEndian.Uint32(event[1:])), event[0]&endFlag != 0
	if last && size > maxBuffer-markLen { // a long error message
		size = int64(len(event))
	}
	if size > int64(len(event)) {
		return false
	}
	if offset >= 0 {
		s.offset.Store(offset)
		s.exited.Store(s.raw[markLen-1] == 1)
		s.acknowledge()
	}
	s.ready, s.raw = event[:size], event[size:]
	s.ended.Store(last)
	return true
}

// fill reads more of the body.
func (s *stream) fill() {
	switch len(s.raw) {
	case maxBuffer:
		s.err = errMalformed
		return
	case len(s.buf):
		s.buf = make([]byte, maxBuffer)
	}
	have := copy(s.buf, s.raw)
	n, err := s.body.Read(s.buf[have:])
	s.raw, s.err = s.buf[:have+n], err
}

// reconnect replaces a broken body. It calls Connect, whose events are encoded like those of Start.
func (s *stream) reconnect() bool {
	_ = s.body.Close()
	if s.call.Waiting != nil {
		defer time.AfterFunc(usualWait, s.call.Waiting).Stop()
	}
	empty := []byte{0, 0, 0, 0, 0}
	if strings.Contains(s.call.request.Header.Get("Content-Type"), "json") {
		empty = []byte{0, 0, 0, 0, 2, '{', '}'}
	}
	res, err := s.call.persist(s.ctx, func() *http.Request { //nolint:bodyclose // Close does
		return withOffset(s.call.followUp(s.ctx, Prefix+Service+"Connect", empty), s.offset.Load())
	})
	if err != nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.body, s.raw, s.err = res.Body, nil, nil
	return true
}

// acknowledge sends an acknowledgment in the background if one is due. It retries, because the process may be waiting for it.
func (s *stream) acknowledge() {
	if s.offset.Load()-s.acked.Load() < ackEvery || s.acking.Swap(true) {
		return
	}
	go func() {
		offset := s.offset.Load()
		for failures := 0; s.call.ack(s.ctx, offset) != nil; failures++ {
			if !backOff(s.ctx, failures) {
				return
			}
		}
		s.acked.Store(offset)
		s.acking.Store(false)
		s.acknowledge()
	}()
}

// Close detaches from the process. It may be called during a Read.
func (s *stream) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed && (!s.ended.Load() && !s.exited.Load() || s.offset.Load() >= releaseFrom) {
		s.call.release(s.ctx)
	}
	s.closed = true
	s.cancel()
	return s.body.Close()
}
