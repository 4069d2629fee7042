package proxy

import (
	"bufio"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func (w *fakeCluster) revoke(h types.Holder, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.revoked, w.holdersErr = h, err
}

// newHolderRig returns a proxy for a sandbox with closed ports. Its guest starts every response and then waits. "ada" signs its URLs.
func newHolderRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t, nil)
	r.set(testID, types.Route{
		State: types.StateRunning, Generation: 2, Secure: true, Agent: "agent", Access: types.SumOf("access"), Traffic: types.SumOf("traffic"),
	})
	r.signed[types.SignedURL{Path: "a", Operation: "read", Signature: "v1_x"}], r.signer = testID, "ada"
	stream := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.Header.Get(headerAccess) == noToken {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		if q.Header.Get("Upgrade") != "" {
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nopen\n")
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
			return
		}
		_, _ = io.WriteString(w, "open\n")
		_ = http.NewResponseController(w).Flush()
		<-q.Context().Done()
	})
	r.listen(t, testID, GuestAgentPort, stream)
	r.listen(t, testID, 8000, stream)
	return r
}

// open sends a request, and returns its status and a channel that is closed when the response ends.
func (r *rig) open(t *testing.T, c *http.Client, path string, header ...string) (int, <-chan struct{}) {
	t.Helper()
	res, err := c.Do(r.request(t, http.MethodGet, path, nil, header...)) //nolint:bodyclose // closed by the cleanup
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = bufio.NewReader(res.Body).WriteTo(io.Discard)
	}()
	t.Cleanup(func() { _ = res.Body.Close(); <-ended })
	return res.StatusCode, ended
}

func TestRevokedHolderLosesAccess(t *testing.T) {
	const signed = "/files?path=a&signature=v1_x"
	traffic := append(toGuest("8000"), headerTraffic, types.BindToken("traffic", "ada"))
	for name, tt := range map[string]struct {
		path      string
		header    []string
		newClient func(testing.TB) *http.Client
		denied    int
	}{
		"shell":                       {"/a", append(toGuest("49983"), headerAccess, types.BindToken("access", "ada")), client, http.StatusUnauthorized},
		"shell over HTTP/2":           {"/a", append(toGuest("49983"), headerAccess, types.BindToken("access", "ada")), h2cClient, http.StatusUnauthorized},
		"closed port":                 {"/a", traffic, client, http.StatusForbidden},
		"WebSocket":                   {"/a", append([]string{"Connection", "Upgrade", "Upgrade", "websocket"}, traffic...), client, http.StatusForbidden},
		"signed URL":                  {signed, toGuest("49983"), client, http.StatusUnauthorized},
		"URL routed by its signature": {signed, nil, client, http.StatusUnauthorized},
	} {
		t.Run(name, func(t *testing.T) {
			r, c := newHolderRig(t), tt.newClient(t)
			status, ended := r.open(t, c, tt.path, tt.header...)
			_, other := r.open(t, c, "/b", append(toGuest("49983"), headerAccess, types.BindToken("access", "bob"))...)
			if status >= http.StatusBadRequest {
				t.Fatalf("before the revocation: status %d", status)
			}
			r.revoke("ada", nil)
			select {
			case <-ended:
			case <-time.After(time.Minute):
				t.Fatal("the open request outlives its key")
			}
			if status, _ := r.open(t, c, tt.path, tt.header...); status != tt.denied {
				t.Errorf("after the revocation: status %d, want %d", status, tt.denied)
			}
			select {
			case <-other:
				t.Error("another key's request was aborted")
			default:
			}
			r.revoke("", nil) // the user has the role again
			status = tt.denied
			for end := time.Now().Add(time.Minute); status == tt.denied && time.Now().Before(end); { // until the verdict is stale
				status, _ = r.open(t, c, tt.path, tt.header...)
			}
			if status >= http.StatusBadRequest {
				t.Errorf("with the role again: status %d", status)
			}
		})
	}
}

func TestBoundTokenCannotBeAltered(t *testing.T) {
	r, ada := newHolderRig(t), types.BindToken("access", "ada")
	mac := ada[:len(ada)-len(".ada")]
	for _, token := range []string{mac, mac + ".", mac + ".bob", types.BindToken("traffic", "ada"), types.BindToken(ada, "bob")} {
		if status, _ := r.open(t, client(t), "/a", append(toGuest("49983"), headerAccess, token)...); status != http.StatusUnauthorized {
			t.Errorf("%s: status %d", token, status)
		}
	}
}

func TestHoldersDuringServerOutage(t *testing.T) {
	r := newHolderRig(t)
	status := func(h types.Holder) int {
		status, _ := r.open(t, client(t), "/a", append(toGuest("49983"), headerAccess, types.BindToken("access", h))...)
		return status
	}
	r.revoke("ada", nil)
	status("ada")
	r.revoke("", errdefs.Unavailablef("no server"))
	if ada, bob := status("ada"), status("bob"); ada != http.StatusUnauthorized || bob != http.StatusOK {
		t.Errorf("status %d for the revoked key, %d for another", ada, bob)
	}
}

func TestUnlistedHolderDuringServerOutage(t *testing.T) {
	for name, tt := range map[string]struct {
		// usedBefore means that a server confirmed the holder before the outage.
		usedBefore bool
		// listedIn is the time of the list, relative to the outage.
		listedIn time.Duration
		want     int
	}{
		"revoked, and never used here":      {false, time.Hour, http.StatusServiceUnavailable},
		"revoked since its last use":        {true, time.Hour, http.StatusServiceUnavailable},
		"confirmed after the list was read": {true, -time.Hour, http.StatusOK},
	} {
		t.Run(name, func(t *testing.T) {
			r := newHolderRig(t)
			open := func() (int, <-chan struct{}) {
				return r.open(t, client(t), "/a", append(toGuest("49983"), headerAccess, types.BindToken("access", "ada"))...)
			}
			var ended <-chan struct{}
			if tt.usedBefore {
				_, ended = open()
			}
			r.mu.Lock()
			r.holdersErr, r.unlisted, r.listedAt = errdefs.Unavailablef("no server"), "ada", time.Now().Add(tt.listedIn)
			r.mu.Unlock()
			r.proxy.forwarder.holders.query(t.Context(), []types.Holder{"ada"}, checkTimeout) // the verdict becomes stale
			if status, _ := open(); status != tt.want {
				t.Fatalf("status %d, want %d", status, tt.want)
			}
			if tt.usedBefore && tt.want != http.StatusOK {
				select {
				case <-ended:
				case <-time.After(time.Minute):
					t.Fatal("the open request outlives its key")
				}
			}
			r.revoke("", nil)
			if r.proxy.forwarder.holders.check(t.Context(), "ada") != holderValid {
				t.Error("the holder is rejected although a server confirms it")
			}
		})
	}
}
