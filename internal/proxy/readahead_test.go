package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// readHookDialer calls onRead once, when the proxy has received the first bytes from a guest.
type readHookDialer struct {
	dialer
	onRead func()
	once   sync.Once
}

func (d *readHookDialer) DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	conn, err := d.dialer.DialGuest(ctx, node, id, port)
	if err != nil {
		return nil, err
	}
	return readHookConn{conn, d}, nil
}

type readHookConn struct {
	net.Conn
	dialer *readHookDialer
}

func (c readHookConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.dialer.once.Do(c.dialer.onRead)
	}
	return n, err
}

// splitResponse sends the head and first immediately, and rest when proceed is closed.
func splitResponse(first, rest string, proceed <-chan struct{}) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(len(first)+len(rest)))
		_, _ = io.WriteString(w, first)
		_ = http.NewResponseController(w).Flush()
		select {
		case <-proceed:
			_, _ = io.WriteString(w, rest)
		case <-q.Context().Done():
		}
	})
}

func autoResuming(generation int64) types.Route {
	return types.Route{ID: testID, State: types.StateRunning, Generation: generation, AutoResume: true}
}

// TestPauseWithinResponse pauses an auto-resume sandbox between the head of a response and the end of its body.
func TestPauseWithinResponse(t *testing.T) {
	proceed := make(chan struct{})
	close(proceed)
	for name, tt := range map[string]struct {
		port        uint16
		path, first string
		size        int
	}{
		"after the head":  {8000, "/", "", 7},
		"within the body": {8000, "/", "stale", 7},
		"longest body":    {8000, "/", "stale", maxReadAhead},
		"file":            {GuestAgentPort, "/files?path=a", "stale", 7},
	} {
		t.Run(name, func(t *testing.T) {
			d, want := &readHookDialer{}, strings.Repeat("n", tt.size)
			r := newRig(t, func(c *Config) { d.dialer, c.Dialer = c.Dialer, d })
			r.proxy.forwarder.maxResumeAge = time.Hour
			r.set(testID, autoResuming(1))
			r.listen(t, testID, tt.port, splitResponse(tt.first, want[len(tt.first):], nil))
			d.onRead = func() {
				paused := wakeable()
				paused.Cause = types.CauseRequest
				r.endWith(testID, paused)
			}
			r.onWake = func(context.Context, types.SandboxID) (types.Route, error) {
				r.listen(t, testID, tt.port, splitResponse("", want, proceed))
				r.set(testID, autoResuming(3))
				return autoResuming(3), nil
			}
			got := <-send(client(t), r.request(t, http.MethodGet, tt.path, nil, toGuest(strconv.Itoa(int(tt.port)))...))
			if got.err != nil || got.status != http.StatusOK || got.body != want {
				t.Errorf("status %d, body %.20q, error %v; want the response of the resumed sandbox", got.status, got.body, got.err)
			}
		})
	}
}

// TestIncompleteResponseIsForwarded has a guest that sends the rest of a body only after the client has received its start.
func TestIncompleteResponseIsForwarded(t *testing.T) {
	for name, tt := range map[string]struct {
		method, rest string
		autoResume   bool
		age          time.Duration
	}{
		"slow body":           {http.MethodGet, "rest", true, 50 * time.Millisecond},
		"long body":           {http.MethodGet, strings.Repeat("r", maxReadAhead), true, time.Hour},
		"not retryable":       {http.MethodPost, "rest", true, time.Hour},
		"without auto-resume": {http.MethodGet, "rest", false, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			r, proceed, route := newRig(t, nil), make(chan struct{}), autoResuming(1)
			r.proxy.forwarder.maxResumeAge, route.AutoResume = tt.age, tt.autoResume
			r.set(testID, route)
			r.listen(t, testID, 8000, splitResponse("first", tt.rest, proceed))
			res, err := client(t).Do(r.request(t, tt.method, "/", nil, toGuest("8000")...))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = res.Body.Close() }()
			first := make([]byte, len("first"))
			if _, err := io.ReadFull(res.Body, first); err != nil {
				t.Fatal(err)
			}
			close(proceed)
			if rest, err := io.ReadAll(res.Body); err != nil || string(first) != "first" || string(rest) != tt.rest {
				t.Errorf("body %q and %.20q, error %v", first, rest, err)
			}
		})
	}
}

// TestGuestTruncatesResponse checks that the client gets what a running guest sent before it closed the connection.
func TestGuestTruncatesResponse(t *testing.T) {
	r := newRig(t, nil)
	r.proxy.forwarder.maxResumeAge = time.Hour
	r.set(testID, autoResuming(1))
	r.listen(t, testID, 8000, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "9")
		_, _ = io.WriteString(w, "first")
	}))
	got := <-send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	if got.status != http.StatusOK || got.body != "first" || !errors.Is(got.err, io.ErrUnexpectedEOF) || r.dials.Load() != 1 {
		t.Errorf("%+v after %d dials, want the truncated response of the only attempt", got, r.dials.Load())
	}
	if res, _ := do(t, client(t), r.request(t, http.MethodHead, "/", nil, toGuest("8000")...)); res.Header.Get("Content-Length") != "9" {
		t.Errorf("HEAD: %+v", res)
	}
}
