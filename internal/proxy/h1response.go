package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

// send writes the output of compose, starts uploading the rest of the body, and waits for the first bytes of the response.
func (t *transit) send() error {
	b := t.backend
	n, err := b.Write(t.client.out)
	t.wrote = t.wrote || n > 0
	if err != nil && t.reused && n == 0 {
		return &staleError{err: err, unsent: true}
	}
	if !t.body.complete.Load() {
		t.startUpload()
		t.expect.begin(t.client)
	}
	runtime.Gosched() // yield, so that the response has often arrived before the read and the read does not block
	// Read even after a write error: the guest may have responded before it closed the connection.
	n, readErr := b.Read(t.in)
	t.from, t.to = 0, n
	if n > 0 || readErr == nil {
		return nil
	}
	if err == nil {
		err = readErr
	}
	return &staleError{err: err}
}

// relay forwards the response. An error means that the client has received at most interim responses.
func (t *transit) relay(ctx context.Context) error {
	for {
		n, err := t.readHead()
		if err != nil {
			return err
		}
		t.from += n
		t.dest.filterFields(t.head.Fields)
		switch {
		case t.head.Status == http.StatusSwitchingProtocols:
			return t.switchProtocol()
		case t.head.Status == http.StatusUnauthorized && t.dest.tokenless:
			return errTokenMissing
		case t.head.Status >= http.StatusOK:
			if err := t.readAhead(ctx); err != nil {
				return err
			}
			return t.forwardResponse(ctx)
		}
		if t.interim += n; t.interim > maxGuestHeaderBytes {
			return fmt.Errorf("interim responses of more than %d bytes", maxGuestHeaderBytes)
		}
		if err := t.passInterim(); err != nil {
			return err
		}
	}
}

// readHead reads the head of a response and returns its length.
func (t *transit) readHead() (int, error) {
	for {
		n, err := t.head.ParseResponse(t.in[t.from:t.to])
		if err == nil {
			return n, nil
		}
		if !errors.Is(err, h1.ErrIncomplete) {
			return 0, fmt.Errorf("read response: %w", err)
		}
		if err := t.fill(); err != nil {
			return 0, err
		}
	}
}

// fill reads more of a head from the guest.
func (t *transit) fill() error {
	if t.from > 0 {
		t.to = copy(t.in, t.in[t.from:t.to])
		t.from = 0
	}
	if t.to == len(t.in) {
		if t.to >= maxGuestHeaderBytes {
			return fmt.Errorf("response headers of more than %d bytes", maxGuestHeaderBytes)
		}
		t.in = append(t.in, make([]byte, len(t.in))...)
	}
	n, err := t.backend.Read(t.in[t.to:])
	t.to += n
	if n > 0 {
		return nil
	}
	return err
}

// passInterim forwards a 1xx response to HTTP/1.1 clients. 100 Continue goes only to clients that requested it.
func (t *transit) passInterim() error {
	c := t.client
	if c.head.Minor == 0 {
		return nil
	}
	if t.head.Status == http.StatusContinue {
		if c.head.Continue {
			return t.expect.grant(c)
		}
		return nil
	}
	out := append(h1.AppendFields(appendStatus(nil, &t.head), t.head.Fields), "\r\n"...)
	if _, err := c.conn.Write(out); err != nil {
		t.cut(errClientLeft)
		return err
	}
	return nil
}

// expectation tracks a client that waits for 100 Continue.
type expectation struct {
	mu    sync.Mutex
	over  bool // 100 Continue or a final response has been sent
	timer *time.Timer
}

const continueResponse = "HTTP/1.1 100 Continue\r\n\r\n"

// begin sends 100 Continue after expectTimeout, in case the guest ignores Expect.
func (e *expectation) begin(c *clientConn) {
	if !c.head.Continue || c.head.Minor == 0 {
		return
	}
	e.timer = time.AfterFunc(expectTimeout, func() { _ = e.grant(c) }) // the upload also detects a broken connection
}

func (e *expectation) grant(c *clientConn) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.over {
		return nil
	}
	e.over = true
	_, err := io.WriteString(c.conn, continueResponse) // under the lock, so it cannot follow a final response; it is only 25 bytes
	return err
}

func (e *expectation) end() {
	if e.timer == nil {
		return
	}
	e.timer.Stop()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.over = true
}

// framing is how a response body is delimited.
type framing int

const (
	framingNone framing = iota
	framingLength
	framingChunks
	framingEnd // by the close of the connection
)

func (t *transit) framing() framing {
	switch h := &t.head; {
	case !h.HasBody(t.client.head.Method):
		return framingNone
	case h.Chunked:
		return framingChunks
	case h.Length >= 0:
		return framingLength
	}
	return framingEnd
}

// forwardResponse forwards a final response.
func (t *transit) forwardResponse(ctx context.Context) error {
	by := t.framing()
	out := t.startResponse(by)
	var err error
	switch by {
	case framingNone:
		t.releaseEarly()
		err = t.write(out, 0)
	case framingLength:
		err = t.passLength(out)
	case framingChunks, framingEnd:
		s := stream{t: t, from: t.backend, out: out, coded: by == framingChunks, chunked: t.client.head.Minor > 0}
		if err := s.frame(t.in[t.from:t.to]); err != nil {
			return err
		}
		t.from = t.to - s.rest
		err = s.pass(ctx)
	}
	t.outcome.status = t.head.Status
	if err != nil {
		t.abort(by)
		return nil //nolint:nilerr // the response has started, so an error can only truncate it
	}
	if by != framingEnd && t.reusable() {
		t.release()
	}
	return nil
}

// startResponse decides whether the client's connection stays open, and returns the head of the final response.
func (t *transit) startResponse(by framing) []byte {
	t.expect.end()
	// While the upload is incomplete, the start of the next request is unknown.
	t.keep = t.mayKeep() && t.body.complete.Load() && (t.client.head.Minor > 0 || by <= framingLength)
	return t.appendHead(t.client.out[:0], by)
}

// releaseEarly returns the guest's connection to the pool before a fully buffered response is written to the client. The client's next
// request can then reuse it, even over another client connection.
func (t *transit) releaseEarly() {
	if t.body.over == nil && t.reusable() {
		t.release()
	}
}

// reusable reports whether the guest's connection is ready for another request.
func (t *transit) reusable() bool {
	h := &t.head
	if t.from < t.to || h.Close || h.Minor == 0 && !h.KeepAlive || !t.body.complete.Load() {
		return false
	}
	if t.body.over == nil {
		return true
	}
	select {
	case <-t.body.over:
		return !t.body.broken
	case <-time.After(brokenGrace): // the guest responded without reading the whole body
		return false
	}
}

// abort closes the client's connection so that a truncated response cannot be mistaken for a complete one.
func (t *transit) abort(by framing) {
	t.keep, t.aborted = false, true
	c := t.client
	if secured, ok := c.conn.(*tls.Conn); ok {
		_ = secured.NetConn().Close() // without the close_notify alert
	}
	if c.tcp != nil && c.head.Minor == 0 && by > framingLength {
		_ = c.tcp.SetLinger(0) // send a reset, because an orderly close would mark the body as complete
	}
}

// write writes out to the client. data is the number of body bytes in it, for metrics.
func (t *transit) write(out []byte, data int) error {
	t.proxy.metrics.sent(data)
	_, err := t.client.conn.Write(out)
	return err
}

// passLength forwards a body of known length.
func (t *transit) passLength(out []byte) error {
	n := int(min(t.head.Length, int64(t.to-t.from)))
	out = append(out, t.in[t.from:t.from+n]...)
	t.from += n
	left := t.head.Length - int64(n)
	if left == 0 {
		t.releaseEarly()
	}
	if err := t.write(out, n); err != nil || left == 0 {
		return err
	}
	if c, b := t.client.tcp, t.backend.tcp; left >= spliceFrom && c != nil && b != nil {
		for left > 0 {
			moved, err := splice(c, b, min(left, splicePiece))
			t.conns.activity.touch()
			t.proxy.metrics.sent(int(moved))
			if err != nil {
				return err
			}
			left -= moved
		}
		return nil
	}
	return t.copyLength(t.backend, left)
}

func (t *transit) copyLength(from io.Reader, left int64) error {
	buf := buffers.Get()
	defer buffers.Put(buf)
	for left > 0 {
		n, err := from.Read(buf[:min(left, int64(len(buf)))])
		t.conns.activity.touch()
		if n == 0 && err != nil {
			return err
		}
		if err := t.write(buf[:n], n); err != nil {
			return err
		}
		left -= int64(n)
	}
	return nil
}

// stream forwards a chunked or close-delimited body without buffering.
type stream struct {
	t       *transit
	from    io.Reader
	chunks  h1.Chunks
	coded   bool // the guest sends chunks
	chunked bool // the client gets chunks
	out     []byte
	data    int // in out
	rest    int // bytes that follow the body
	done    bool
}

// frame appends the body data from in to out, in the client's framing.
func (s *stream) frame(in []byte) error {
	if !s.coded {
		s.add(in)
		return nil
	}
	for len(in) > 0 && !s.done {
		data, n, err := s.chunks.Next(in)
		if err != nil {
			return fmt.Errorf("read response: %w", err)
		}
		in = in[n:]
		s.add(data)
		s.done = s.chunks.Done()
	}
	s.rest = len(in)
	if s.done && s.chunked {
		s.t.dest.filterFields(s.chunks.Trailer())
		s.out = h1.AppendEnd(s.out, s.chunks.Trailer())
	}
	return nil
}

func (s *stream) add(data []byte) {
	s.data += len(data)
	if s.chunked {
		s.out = h1.AppendChunk(s.out, data)
	} else {
		s.out = append(s.out, data...)
	}
}

// pass writes the buffered data and then forwards the rest of the body.
func (s *stream) pass(ctx context.Context) error {
	t := s.t
	in := t.in
	defer func() {
		if len(in) == bufferSize {
			buffers.Put(in)
		}
	}()
	for {
		if err := s.flush(); err != nil || s.done {
			return err
		}
		n, err := s.from.Read(in)
		t.conns.activity.touch()
		if n == 0 && err != nil {
			return s.end(ctx, err)
		}
		if err := s.frame(in[:n]); err != nil {
			return err
		}
		t.from, t.to = 0, s.rest
		if n == len(in) && n < bufferSize {
			in = buffers.Get() // switch to a large buffer; small ones are for streams that may be idle for hours
		}
	}
}

func (s *stream) flush() error {
	if len(s.out) == 0 {
		return nil
	}
	err := s.t.write(s.out, s.data)
	s.out, s.data = s.out[:0], 0
	return err
}

// end treats EOF as the end of a close-delimited body, unless the sandbox has stopped. For a command, net/http detects a truncation.
func (s *stream) end(ctx context.Context, err error) error {
	t := s.t
	if s.coded || !errors.Is(err, io.EOF) {
		return err
	}
	if t.command == nil && t.proxy.forwarder.hasEnded(context.WithoutCancel(ctx), t.dest) {
		return errSandboxEnded
	}
	if !s.chunked {
		return nil
	}
	s.out = h1.AppendEnd(s.out, nil)
	return s.flush()
}

// appendHead appends the response head for the client.
func (t *transit) appendHead(out []byte, by framing) []byte {
	h, c := &t.head, t.client
	out = appendStatus(out, h)
	for i := range h.Fields {
		f := &h.Fields[i]
		switch {
		case f.Hop:
		case t.dest.prefix != "" && h1.Is(f.Name, "location"):
			out = h1.AppendField(out, f.Name, withPrefix(string(f.Value), t.dest.prefix, t.request.host))
		default:
			out = h1.AppendField(out, f.Name, f.Value)
		}
	}
	if t.dest.isolated {
		out = append(out, "Content-Security-Policy: "+opaqueOrigin+"\r\n"...)
	}
	if !h.HasDate {
		out = appendDate(out)
	}
	switch {
	case by == framingLength, by == framingNone && h.Length >= 0 && h.Status != http.StatusNoContent:
		out = append(out, "Content-Length: "...)
		out = append(strconv.AppendInt(out, h.Length, 10), "\r\n"...)
	case by != framingNone && c.head.Minor > 0:
		out = appendTrailerNames(append(out, "Transfer-Encoding: chunked\r\n"...), h)
	}
	return append(appendConnection(out, &c.head, t.keep), "\r\n"...)
}

// appendConnection appends a Connection field if keep-alive differs from the protocol version's default.
func appendConnection(out []byte, request *h1.Head, keep bool) []byte {
	switch {
	case !keep:
		return append(out, "Connection: close\r\n"...)
	case request.Minor == 0:
		return append(out, "Connection: keep-alive\r\n"...)
	}
	return out
}

func appendStatus(out []byte, h *h1.Head) []byte {
	out = append(out, "HTTP/1.1 "...)
	out = append(strconv.AppendInt(out, int64(h.Status), 10), ' ')
	return append(append(out, h.Reason...), "\r\n"...)
}

// dateLine is a Date field and the second for which it is valid.
type dateLine struct {
	second int64
	line   string
}

//nolint:gochecknoglobals // a cache: formatting the date is the most expensive part of a head
var lastDate atomic.Pointer[dateLine]

// appendDate appends a Date field, which a proxy must add if it is missing.
func appendDate(out []byte) []byte {
	now := time.Now()
	d := lastDate.Load()
	if d == nil || d.second != now.Unix() {
		d = &dateLine{now.Unix(), "Date: " + now.UTC().Format(http.TimeFormat) + "\r\n"}
		lastDate.Store(d)
	}
	return append(out, d.line...)
}
