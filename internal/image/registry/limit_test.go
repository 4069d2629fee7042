package registry

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestConcurrentPullsPassALimitPerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pulls = 50
		var mu sync.Mutex
		var next time.Time
		requests := 0
		registry := handlerTransport(func(w http.ResponseWriter, _ *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			if requests++; time.Now().Before(next) {
				w.WriteHeader(http.StatusTooManyRequests)
				return
			}
			next = time.Now().Add(time.Second)
		})
		limits := &rateLimits{}
		var all sync.WaitGroup
		for range pulls {
			all.Go(func() {
				ctx, fail := context.WithCancelCause(t.Context())
				defer fail(nil)
				r := &retrier{inner: registry, spec: pullSpec{maxWait: pullWait, notify: func(string) {}}, limits: limits, fail: fail}
				resp, err := r.RoundTrip(httptest.NewRequestWithContext(ctx, http.MethodGet, "/v2/app/manifests/1", nil))
				if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusOK {
					t.Errorf("got %v, %v", resp, err)
				}
			})
		}
		if all.Wait(); requests > 5*pulls {
			t.Errorf("%d requests for %d pulls", requests, pulls)
		}
	})
}

// silencedConn discards what the server writes once silent is set.
type silencedConn struct {
	net.Conn

	silent *atomic.Bool
}

func (c silencedConn) Write(p []byte) (int, error) {
	if c.silent.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// pipeListener accepts the connections that are sent to it.
type pipeListener struct {
	conns  chan net.Conn
	closed sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *pipeListener) Close() error {
	l.closed.Do(func() { close(l.conns) })
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func TestRetryAvoidsASilentHTTP2Connection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener := &pipeListener{conns: make(chan net.Conn)}
		server := &httptest.Server{Listener: listener, EnableHTTP2: true, Config: &http.Server{Handler: http.NotFoundHandler()}}
		server.StartTLS()
		defer server.Close()
		ctx, w := (&Client{cfg: Config{ResponseTimeout: time.Hour}}).newWatch(t.Context(), "registry", Restrictions{})
		defer w.stop()
		var silent *atomic.Bool
		w.idle.Proxy, w.idle.TLSClientConfig = nil, &tls.Config{InsecureSkipVerify: true}
		w.idle.DialContext = func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			silent = &atomic.Bool{}
			listener.conns <- silencedConn{far, silent}
			return near, nil
		}
		get := func() error {
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://registry/v2/", http.NoBody)
			resp, err := w.RoundTrip(req)
			if err != nil {
				return err
			}
			if resp.ProtoMajor != 2 {
				t.Errorf("protocol %s", resp.Proto)
			}
			return resp.Body.Close()
		}
		if err := get(); err != nil {
			t.Fatal(err)
		}
		silent.Store(true)
		if err := get(); err == nil {
			t.Fatal("the silent connection has responded")
		}
		if err := get(); err != nil {
			t.Errorf("the retry: %v", err)
		}
	})
}
