package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// bufferCommand adds the rest of a command's body to the output of compose. It reports false for a longer body, and for a slow client.
func (t *transit) bufferCommand(buffer *bodyBuffer) (bool, error) {
	c := t.client
	if !buffer.fits(c.head.Length) {
		return false, nil
	}
	if t.body.complete.Load() {
		return true, nil
	}
	buf := buffers.Get()
	defer buffers.Put(buf)
	for !t.body.complete.Load() {
		if c.head.Length < 0 && !buffer.fits(int64(len(c.out))) || t.isCut() {
			return false, nil
		}
		c.setDeadline(time.Now().Add(commandBodyWait))
		n, err := c.conn.Read(t.readWindow(buf))
		if n == 0 && err != nil {
			return false, nil // the upload waits for a slow client, and reports one that has left
		}
		var used int
		if c.out, used, err = t.body.take(c.out, buf[:n]); err != nil {
			return false, err
		}
		if used < n {
			c.unread(buf[used:n])
		}
	}
	c.startWatch(t)
	return true, nil
}

// exchangeCommand is exchange for a buffered command. It goes to the agent through net/http, which is fast compared with starting a process.
func (t *transit) exchangeCommand(ctx context.Context) error {
	r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(t.client.out)))
	if err != nil {
		return &uploadError{err}
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return &uploadError{err}
	}
	r.URL.Scheme, r.URL.Host, r.RequestURI = "http", guestAddr(t.dest.target), ""
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn := &responseConn{cancel: cancel}
	if err := t.hold(&backend{Conn: conn}); err != nil {
		return err
	}
	c := &command{forwarder: t.proxy.forwarder, owner: t, dest: t.dest, cutBy: t.cutBy, transport: t.conns.transport}
	res, err := c.send(r.WithContext(ctx), body)
	if t.wrote = !isUnsent(err); err != nil {
		return err
	}
	if err := t.proxy.forwarder.readAhead(ctx, t.dest, res, resendable(r.Method, true, false)); err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	conn.open(res)
	return t.relay(ctx)
}

// responseConn encodes a response as a guest's connection would deliver it. It supports only Read and Close.
type responseConn struct {
	net.Conn
	cancel  context.CancelFunc
	pending bytes.Buffer
	body    io.Reader
	chunked bool
	err     error // what follows pending
}

func (c *responseConn) open(res *http.Response) {
	c.body, c.chunked = res.Body, res.ContentLength < 0
	res.Header.Set("Connection", "close") // so that it is not pooled
	if c.chunked {
		res.Header.Set("Transfer-Encoding", "chunked")
	}
	c.pending.WriteString("HTTP/1.1 " + res.Status + "\r\n")
	_ = res.Header.Write(&c.pending) // a buffer does not fail
	c.pending.WriteString("\r\n")
}

// Read uses p as scratch space.
func (c *responseConn) Read(p []byte) (int, error) {
	for c.pending.Len() == 0 {
		if c.err != nil {
			return 0, c.err
		}
		n, err := c.body.Read(p)
		if !c.chunked {
			return n, err
		}
		if c.err = err; n > 0 {
			_, _ = fmt.Fprintf(&c.pending, "%x\r\n", n)
			c.pending.Write(p[:n])
			c.pending.WriteString("\r\n")
		}
		if errors.Is(err, io.EOF) {
			c.pending.WriteString("0\r\n\r\n")
		}
	}
	return c.pending.Read(p)
}

// Close aborts the call.
func (c *responseConn) Close() error {
	c.cancel()
	return nil
}
