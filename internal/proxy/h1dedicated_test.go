package proxy

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestConnectionsEndWithTheirSandbox(t *testing.T) {
	w := newFakeCluster()
	w.set(testID, types.Route{State: types.StateRunning})
	w.listen(t, testID, 8000, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	p, err := New(Config{Router: w, Dialer: w, DrainTimeout: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	p.dedicated.grace = time.Millisecond
	cert, _ := testCertificate(t)
	ln := listen(t)
	serveUntilEnd(t, p, ln, ServeOptions{TLS: cert.TLSConfig()})()
	host := "8000-" + string(testID) + ".example.test"
	dial := func(name string) *tls.Conn {
		conn, err := tls.Dial("tcp", ln.Addr().String(), &tls.Config{ServerName: name, InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		return conn
	}
	get := func(conn *tls.Conn, status int, closes bool) {
		t.Helper()
		_, _ = fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", host)
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || resp.Body.Close() != nil || resp.StatusCode != status || resp.Close != closes {
			t.Fatalf("got %+v, %v; want %d, and close: %t", resp, err, status, closes)
		}
	}
	idle, shared := dial(host), dial("balancer.example.test")
	get(idle, http.StatusOK, false)
	get(shared, http.StatusOK, false)
	w.end(testID, types.StateDeleted, "killed")
	get(dial(host), http.StatusBadGateway, true)
	closed := make(chan error)
	go func() {
		_, err := idle.Read(make([]byte, 1))
		closed <- err
	}()
	for err = nil; err == nil; { // the proxy may not have marked the connection as idle yet
		p.Changed(types.Route{ID: testID, State: types.StateDeleted})
		select {
		case err = <-closed:
		case <-time.After(20 * time.Millisecond):
		}
	}
	if !errors.Is(err, io.EOF) {
		t.Errorf("the sandbox's idle connection: got %v, want its end", err)
	}
	get(shared, http.StatusBadGateway, false)
}
