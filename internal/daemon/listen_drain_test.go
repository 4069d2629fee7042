package daemon

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// slowClient speaks HTTP/2 frame by frame, so that it can send a request after its server has begun to stop.
type slowClient struct {
	t      *testing.T
	conn   *tls.Conn
	framer *http2.Framer
	lang   string
	// lastID is that of the first GOAWAY, once goneAway is set.
	lastID   uint32
	goneAway bool
}

func (c *slowClient) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *slowClient) greet(raw net.Conn) {
	c.conn = tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}) //nolint:gosec // the test's own server
	c.framer = http2.NewFramer(c.conn, c.conn)
	_, err := c.conn.Write([]byte(http2.ClientPreface))
	c.must(errors.Join(err, c.framer.WriteSettings()))
}

// until reads frames up to one that matches.
func (c *slowClient) until(match func(http2.Frame) bool) {
	c.t.Helper()
	for {
		frame, err := c.framer.ReadFrame()
		c.must(err)
		if f, ok := frame.(*http2.GoAwayFrame); ok && !c.goneAway {
			c.lastID, c.goneAway = f.LastStreamID, true
		}
		if f, ok := frame.(*http2.PingFrame); ok {
			c.must(c.framer.WritePing(true, f.Data))
		}
		if match(frame) {
			return
		}
	}
}

func (c *slowClient) post(stream uint32) {
	c.t.Helper()
	var block bytes.Buffer
	for _, f := range [][2]string{{":method", "POST"}, {":scheme", "https"}, {":authority", "api"}, {":path", "/"}, {"lang", c.lang}} {
		c.must(hpack.NewEncoder(&block).WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true}))
	}
	c.must(c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: true}))
	c.until(func(f http2.Frame) bool {
		return f.Header().Type == http2.FrameHeaders && f.Header().StreamID == stream
	})
}

func (c *slowClient) awaitGoAway() uint32 {
	c.t.Helper()
	if !c.goneAway {
		c.until(func(http2.Frame) bool { return c.goneAway })
	}
	return c.lastID
}

func TestStoppingAPIServesRequestsInTransit(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	met := security{tls: &tls.Config{Certificates: certified.TLS.Certificates, NextProtos: []string{"h2"}}, plain: func(net.Conn) bool { return true }}
	l, err := listenTCP(t.Context(), "api-addr", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	stopped := make(chan error, 1)
	go func() { stopped <- newDrainingEndpoint("api-addr", l, met, http.NotFoundHandler()).run(ctx, time.Hour) }()
	dial := func(lang string) (*slowClient, net.Conn) {
		c := &slowClient{t: t, lang: lang}
		raw, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
		c.must(err)
		c.must(raw.SetDeadline(time.Now().Add(time.Minute)))
		t.Cleanup(func() { _ = raw.Close() })
		return c, raw
	}
	late, silent := dial("js") // first, so that it is accepted before the others get a response
	js, raw := dial("js")
	js.greet(raw)
	js.post(1)
	python, raw := dial("python")
	python.greet(raw)
	python.post(1)

	stop()
	if id := js.awaitGoAway(); id != math.MaxInt32 {
		t.Fatalf("the first GOAWAY refuses the streams after %d", id)
	}
	js.post(3)
	if c, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String()); err == nil {
		t.Errorf("a new connection was accepted: %v", c.Close())
	}
	js.must(js.conn.Close())
	late.greet(silent)
	late.post(1)
	if id := late.awaitGoAway(); id != math.MaxInt32 {
		t.Errorf("a connection without a handshake: the first GOAWAY refuses the streams after %d", id)
	}
	late.must(late.conn.Close())
	if id := python.awaitGoAway(); id != 1 {
		t.Errorf("another client: the first GOAWAY has the last stream %d, want 1", id)
	}
	python.must(python.conn.Close())
	python.must(<-stopped)
}
