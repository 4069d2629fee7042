package httpio_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// oneConn is a listener with a single connection.
type oneConn struct{ conns chan net.Conn }

func (l oneConn) Accept() (net.Conn, error) {
	c, ok := <-l.conns
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}
func (oneConn) Close() error   { return nil }
func (oneConn) Addr() net.Addr { return &net.UnixAddr{} }

// TestSlowBody sends only the start of a body, and expects a timeout error.
func TestSlowBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, conn := net.Pipe()
		l := oneConn{make(chan net.Conn, 1)}
		l.conns <- conn
		srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var v struct{}
			if err := httpio.Read(w, r, &v); err != nil {
				httpio.Fail(w, err)
			}
		})}
		go func() { _ = srv.Serve(l) }()
		if _, err := io.WriteString(client, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{"); err != nil {
			t.Fatal(err)
		}
		resp, err := http.ReadResponse(bufio.NewReader(client), nil)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusRequestTimeout {
			t.Errorf("status %d, want 408", resp.StatusCode)
		}
		_ = client.Close()
		close(l.conns) // ends Serve, which Close waits for
		_ = srv.Close()
		<-time.After(time.Second) // net/http lingers before it closes a connection with unread data
	})
}
