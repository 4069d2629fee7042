package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"
)

// TestStopResetsNoQueuedConnection closes a port right after Quiesce, although its server is slow to accept. A client that has connected
// must be served, and a later one must not connect.
func TestStopResetsNoQueuedConnection(t *testing.T) {
	d := newListeners(t.TempDir(), nil, nil)
	l, err := d.listen(t.Context(), "proxy-addr", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	queued, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = queued.Close() }()
	time.AfterFunc(100*time.Millisecond, func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = io.CopyN(conn, conn, 1)
			_ = conn.Close()
		}
	})
	d.handover.Quiesce(t.Context())

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if late, err := new(net.Dialer).DialContext(ctx, "tcp", l.Addr().String()); err == nil {
		t.Error("a client has connected to a port that is about to close")
		_ = late.Close()
	}
	_, err = io.WriteString(queued, "a")
	if err = errors.Join(l.Close(), err); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(queued); string(got) != "a" {
		t.Errorf("the queued connection got %q, %v", got, err)
	}
}
