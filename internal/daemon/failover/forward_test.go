package failover

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const ownRaftID, otherRaftID = 1, 2

func record(revision int64, raftID uint64) store.Leader {
	return store.Leader{RaftID: raftID, Term: types.Term{Revision: revision}}
}

// counter is an API that counts its requests.
type counter struct{ atomic.Int64 }

func (c *counter) ServeHTTP(http.ResponseWriter, *http.Request) { c.Add(1) }

// leaderOf returns an Elector that has seen the given records, and leads the term of the last.
func leaderOf(t *testing.T, api http.Handler, records ...store.Leader) *Elector {
	t.Helper()
	e := newElector(Config{Log: slog.New(slog.DiscardHandler)}, ownRaftID)
	for _, l := range records {
		e.setLeader(l)
	}
	e.raftLeader = ownRaftID
	e.term = &term{ctx: t.Context(), plane: &Plane{API: api}, settled: true, confirmedAt: time.Now().Add(time.Hour)}
	return e
}

// standbyOf returns an Elector that forwards to api.
func standbyOf(t *testing.T, api http.Handler) *Elector {
	t.Helper()
	leader := httptest.NewServer(api)
	t.Cleanup(leader.Close)
	e, l := newElector(Config{Log: slog.New(slog.DiscardHandler)}, ownRaftID), record(10, otherRaftID)
	l.Address = leader.Listener.Addr().String()
	e.setLeader(l)
	e.raftLeader, e.transport.DialContext = otherRaftID, nil
	t.Cleanup(e.transport.CloseIdleConnections)
	return e
}

func post(ctx context.Context, path string) *http.Request {
	return httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader("{}"))
}

// TestWriteOfAClosedConnectionIsDropped sends a write and closes the connection before the server accepts it, as if the server were frozen.
func TestWriteOfAClosedConnectionIsDropped(t *testing.T) {
	for name, elector := range map[string]func(*testing.T, http.Handler) *Elector{
		"standby": standbyOf,
		"leader":  func(t *testing.T, api http.Handler) *Elector { t.Helper(); return leaderOf(t, api) },
	} {
		t.Run(name, func(t *testing.T) {
			var applied counter
			e, served := elector(t, &applied), make(chan struct{}, 2)
			s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				e.Handler(false).ServeHTTP(w, r)
				served <- struct{}{}
			}))
			defer s.Close()
			s.Listener, s.Config.ConnContext = socket.Limit(s.Listener, 100), socket.WithConn
			c, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", s.Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			_, err = io.WriteString(c, "POST /v1/projects HTTP/1.1\r\nHost: api\r\nContent-Length: 2\r\n\r\n{}")
			// With a linger time, Close returns once the server's kernel has acknowledged the end of the connection.
			if err := errors.Join(err, c.(*net.TCPConn).SetLinger(60), c.Close()); err != nil { //nolint:errcheck,forcetypeassert // dialed above
				t.Fatal(err)
			}
			s.Start()
			if <-served; applied.Load() != 0 {
				t.Fatal("the abandoned write was applied")
			}
			r := post(t.Context(), s.URL+"/v1/projects")
			r.RequestURI = ""
			resp, err := s.Client().Do(r)
			if err != nil || resp.Body.Close() != nil || applied.Load() != 1 {
				t.Errorf("a write whose client waits was applied %d times: %v", applied.Load(), err)
			}
		})
	}
}

// TestWriteForAFailedLeaderIsDropped delivers a write that a standby has sent in term 10, over a connection that seems open.
func TestWriteForAFailedLeaderIsDropped(t *testing.T) {
	var sent origin
	standbyOf(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		sent = parseOrigin(r.Header.Get(originHeader))
	})).Handler(false).ServeHTTP(httptest.NewRecorder(), post(t.Context(), "/v1/projects"))
	resigned := record(11, otherRaftID)
	resigned.Resigned = true
	for name, tc := range map[string]struct {
		records []store.Leader
		applied int64
	}{
		"the same term":               {[]store.Leader{record(10, ownRaftID)}, 1},
		"after a step-down":           {[]store.Leader{record(10, otherRaftID), resigned, record(12, ownRaftID)}, 1},
		"after a failover":            {[]store.Leader{record(10, otherRaftID), record(12, ownRaftID)}, 0},
		"a failover, and a step-down": {[]store.Leader{record(10, ownRaftID), record(11, otherRaftID), {Term: types.Term{Revision: 12}, Resigned: true}, record(13, ownRaftID)}, 0},
	} {
		var applied counter
		w := httptest.NewRecorder()
		leaderOf(t, &applied, tc.records...).dispatch(w, post(t.Context(), "/v1/projects"), sent)
		if applied.Load() != tc.applied || tc.applied == 0 && w.Code != http.StatusServiceUnavailable {
			t.Errorf("%s: applied %d times, status %d; want %d times", name, applied.Load(), w.Code, tc.applied)
		}
	}
}

// TestWokenServerReadsCancellationsFirst cancels a write just after it has arrived, as HTTP/2 does with the frames in a frozen server's socket.
func TestWokenServerReadsCancellationsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var applied counter
		api := leaderOf(t, &applied).Handler(false)
		<-time.After(time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if api.ServeHTTP(httptest.NewRecorder(), post(ctx, "/v1/projects")); applied.Load() != 0 {
			t.Error("the canceled write was applied")
		}
		api.ServeHTTP(httptest.NewRecorder(), post(t.Context(), "/v1/projects"))
		began := time.Now()
		if api.ServeHTTP(httptest.NewRecorder(), post(t.Context(), "/v1/projects")); applied.Load() != 2 || time.Since(began) > 0 {
			t.Errorf("%d of 2 later writes were applied, the last after %s", applied.Load(), time.Since(began))
		}
	})
}

// TestRetryHintAfterTheLeaderDied lets the leader receive a write, and close the connection.
func TestRetryHintAfterTheLeaderDied(t *testing.T) {
	api := standbyOf(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })).Handler(false)
	for _, tc := range []struct {
		method, path, key string
		status            int
		retry             string
	}{
		{http.MethodPost, "/v1/sandboxes", "", http.StatusGatewayTimeout, "false"},
		{http.MethodPost, "/v1/sandboxes/abc/fork", "", http.StatusGatewayTimeout, "false"},
		{http.MethodPost, "/v1/keys", "ignored", http.StatusGatewayTimeout, "false"},
		{http.MethodPost, "/v1/sandboxes", "once", http.StatusServiceUnavailable, "true"},
		{http.MethodPost, "/sandboxes/abc/timeout", "", http.StatusServiceUnavailable, "true"},
		{http.MethodDelete, "/sandboxes/abc", "", http.StatusServiceUnavailable, "true"},
	} {
		w, r := httptest.NewRecorder(), post(t.Context(), tc.path)
		r.Method = tc.method
		r.Header.Set("Idempotency-Key", tc.key)
		if api.ServeHTTP(w, r); w.Code != tc.status || w.Header().Get("Should-Retry") != tc.retry {
			t.Errorf("%+v: status %d, Should-Retry %q", tc, w.Code, w.Header().Get("Should-Retry"))
		}
	}
}
