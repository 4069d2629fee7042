package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"time"
)

// maxReadAhead is the longest body that the proxy reads before it starts a response. Many servers write the head and the body separately,
// and a pause between the two would truncate a response that the proxy could otherwise request again.
const maxReadAhead = bufferSize

// readAheadUntil returns until when the proxy waits for a body of the given length before it starts the response, or false if it does not
// wait. It waits only while a pause would lead to a retry.
func (f *forwarder) readAheadUntil(dest *destination, length int64, resendable bool) (time.Time, bool) {
	if !dest.route.AutoResume || !resendable || length <= 0 || length > maxReadAhead {
		return time.Time{}, false
	}
	until := dest.arrived.Add(f.maxResumeAge)
	return until, time.Now().Before(until)
}

// interrupted reports whether reading a body failed because of the sandbox's state, and not because of the server in it.
func (f *forwarder) interrupted(ctx context.Context, dest destination, err error) bool {
	if errors.Is(endOf(err), errSandboxEnded) {
		return true
	}
	_, changed := f.awaitChange(ctx, dest, 0)
	return changed
}

// readAhead buffers a short body on the fast path. An error means that the sandbox has interrupted it.
func (t *transit) readAhead(ctx context.Context) error {
	if t.framing() != framingLength || t.head.Length <= int64(t.to-t.from) {
		return nil
	}
	f := t.proxy.forwarder
	until, ok := f.readAheadUntil(&t.dest, t.head.Length, resendable(t.request.method, true, t.body.pumping()))
	if !ok {
		return nil
	}
	end := t.from + int(t.head.Length)
	if end > len(t.in) {
		t.in = slices.Grow(t.in, end-len(t.in))[:end] // the head still points into the old buffer
	}
	err := t.backend.SetReadDeadline(until)
	for err == nil && t.to < end {
		var n int
		n, err = t.backend.Read(t.in[t.to:end])
		t.to += n
	}
	_ = t.backend.SetReadDeadline(time.Time{}) // fails only on a closed connection
	if t.to < end && !errors.Is(err, os.ErrDeadlineExceeded) && f.interrupted(ctx, t.dest, err) {
		return err
	}
	return nil // passLength waits for the rest, or finds the connection closed
}

// readAhead buffers a short body of net/http. An error means that the sandbox has interrupted it, and the body is then closed.
func (f *forwarder) readAhead(ctx context.Context, dest destination, res *http.Response, resendable bool) error {
	until, ok := f.readAheadUntil(&dest, res.ContentLength, resendable)
	if !ok || res.Body == http.NoBody {
		return nil
	}
	body := &bufferedBody{source: res.Body, data: make([]byte, 0, res.ContentLength)}
	res.Body = body
	if err := body.fill(until); err != nil && f.interrupted(ctx, dest, err) {
		_ = body.Close() // its connection is broken
		return err
	}
	return nil
}

// bufferedBody is a response body whose start has been read ahead. Such a body has no deadline, so fill reads on other goroutines.
type bufferedBody struct {
	source io.ReadCloser
	data   []byte // not returned yet; its spare capacity receives the rest of the body
	err    error  // what follows data
	// reading delivers the result of the read in progress. It is nil if there is none.
	reading chan readResult
}

type readResult struct {
	n   int
	err error
}

// fill reads until the body is complete or the deadline has passed. It returns the error that truncated the body.
func (b *bufferedBody) fill(deadline time.Time) error {
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()
	for len(b.data) < cap(b.data) {
		if b.err != nil {
			return b.err
		}
		reading, spare := make(chan readResult, 1), b.data[len(b.data):cap(b.data)]
		go func() {
			n, err := b.source.Read(spare)
			reading <- readResult{n, err}
		}()
		select {
		case r := <-reading:
			b.add(r)
		case <-timer.C:
			b.reading = reading
			return nil
		}
	}
	return nil
}

func (b *bufferedBody) add(r readResult) {
	b.data, b.err, b.reading = b.data[:len(b.data)+r.n], r.err, nil
}

// Read returns the buffered data first.
func (b *bufferedBody) Read(p []byte) (int, error) {
	if len(b.data) == 0 && b.reading != nil {
		b.add(<-b.reading)
	}
	if len(b.data) > 0 {
		n := copy(p, b.data)
		b.data = b.data[n:]
		return n, nil
	}
	if b.err != nil {
		return 0, b.err
	}
	return b.source.Read(p)
}

// Close closes the source. During a read it does so afterwards, at the latest when the request is canceled.
func (b *bufferedBody) Close() error {
	reading := b.reading
	if reading == nil {
		return b.source.Close()
	}
	b.reading = nil
	go func() {
		<-reading
		_ = b.source.Close() // no caller is left
	}()
	return nil
}
