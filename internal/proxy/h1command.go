package proxy

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

// bufferCommand reads the whole body of a command into t.command. It leaves that nil for a longer body and for a slow client, and then adds
// what it has read to the output of compose.
func (t *transit) bufferCommand(buffer *bodyBuffer) error {
	c := t.client
	if !buffer.fits(c.head.Length) {
		return t.takeArrived()
	}
	if t.body.complete.Load() {
		t.command = []byte{}
		return nil
	}
	c.stopWatch() // any byte that the watch has read belongs to the body
	body, used, err := t.body.decode(make([]byte, 0, c.end-c.next), c.buf[c.next:c.end], appendPlain)
	c.next += used
	if err == nil && !t.body.complete.Load() {
		body, err = t.readCommand(body, buffer)
	}
	switch {
	case err != nil:
	case t.body.complete.Load():
		t.command = body
		c.startWatch(t)
	case t.body.chunked:
		c.out = h1.AppendChunk(c.out, body)
	default:
		c.out = append(c.out, body...)
	}
	return err
}

// readCommand appends the client's data to body until that is complete or too long, or the client is slow.
func (t *transit) readCommand(body []byte, buffer *bodyBuffer) ([]byte, error) {
	c, buf := t.client, buffers.Get()
	defer buffers.Put(buf)
	for !t.body.complete.Load() && buffer.fits(int64(len(body))) && !t.isCut() {
		c.setDeadline(time.Now().Add(commandBodyWait))
		n, err := c.conn.Read(t.readWindow(buf))
		if n == 0 && err != nil {
			break // the upload waits for a slow client, and reports one that has left
		}
		var used int
		if body, used, err = t.body.decode(body, buf[:n], appendPlain); err != nil {
			return nil, err
		}
		if used < n {
			c.unread(buf[used:n])
		}
	}
	return body, nil
}

func appendPlain(out, data []byte) []byte { return append(out, data...) }

// exchangeCommand is exchange for a buffered command. It goes to the agent through net/http, which is fast compared with starting a process.
func (t *transit) exchangeCommand(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := t.cancelOnCut(func(error) { cancel() }); err != nil {
		return err
	}
	f := t.proxy.forwarder
	c := &command{forwarder: f, owner: t, dest: t.dest, cutBy: t.cutBy, transport: t.conns.transport}
	res, err := c.send(t.commandRequest().WithContext(ctx), t.command)
	if t.wrote = !isUnsent(err); err != nil {
		return err
	}
	if err := f.readAhead(ctx, t.dest, res, resendable(t.request.method, true, false)); err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	if err := t.head.SetResponse(res); err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	t.dest.filterFields(t.head.Fields)
	by := t.framing()
	s := stream{t: t, from: res.Body, out: t.startResponse(by), chunked: t.client.head.Minor > 0}
	if by == framingChunks {
		err = s.pass(ctx)
	} else if err = s.flush(); err == nil && by == framingLength {
		err = t.copyLength(res.Body, t.head.Length)
	}
	if t.outcome.status = t.head.Status; err != nil {
		t.abort(by)
	}
	return nil
}

// commandRequest is compose for net/http.
func (t *transit) commandRequest() *http.Request {
	h, dest := &t.client.head, &t.dest
	r := &http.Request{
		Method: t.request.method, URL: guestURL(dest.target, &url.URL{RawQuery: t.request.query}), Host: t.request.host,
		Header: make(http.Header, len(h.Fields)),
	}
	for i := range h.Fields {
		if f := &h.Fields[i]; !f.Hop && !proxyField(f.Name) {
			r.Header.Add(string(f.Name), string(f.Value))
		}
	}
	dest.adapt(r)
	if t.request.client.IsValid() {
		r.Header.Set("X-Forwarded-For", t.request.client.String())
	}
	r.Header.Set("X-Forwarded-Host", t.request.host)
	r.Header.Set("X-Forwarded-Proto", t.client.scheme())
	return r
}
