package handover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// serve makes a daemon the current one.
func serve(t *testing.T, d *Daemon) {
	t.Helper()
	l, err := d.ListenLasting(t.Context(), d.socket, func(ctx context.Context, path string) (net.Listener, error) {
		return new(net.ListenConfig).Listen(ctx, "unix", path)
	})
	if err != nil {
		t.Fatal(err)
	}
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: d, ReadHeaderTimeout: time.Minute}}
	s.Start()
	t.Cleanup(s.Close)
}

// TestGateRepeatsARequest closes the gate during a request, whose client tries to choose its own origin.
func TestGateRepeatsARequest(t *testing.T) {
	dir := t.TempDir()
	old, next := New(dir), New(dir)
	serve(t, old)
	files, err := old.Files()
	if err != nil {
		t.Fatal(err)
	}
	next.Inherit(files)
	next.Gate("socket", http.NotFoundHandler(), nil)
	next.Gate("api", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = fmt.Fprint(w, r.RemoteAddr, r.TLS != nil, r.Host, r.URL, r.Header["X-Forwarded-For"], r.Header[relayHeader], string(body))
	}), nil)
	api := old.Gate("api", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = r.Body.Read(make([]byte, 2))
		old.CloseGate()
		serve(t, next)
		httpio.Fail(w, errdefs.Unavailablef("the queue is closed"))
	}), nil)
	for _, connection := range []string{"keep-alive", relayHeader} {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, "https://api.test/dial?a;b", strings.NewReader("body"))
		r.Header = http.Header{relayHeader: {"to=socket"}, "Connection": {connection}, "X-Forwarded-For": {"198.51.100.1"}}
		api.ServeHTTP(w, r)
		if want := "192.0.2.1:1234trueapi.test/dial?a;b [198.51.100.1] []body"; w.Body.String() != want || w.Header().Get("Connection") != "close" || w.Header().Get("Retry-After") != "" {
			t.Errorf("status %d, %v, %q; want %q", w.Code, w.Header(), w.Body, want)
		}
	}
}

func TestCallsFailWithoutADaemon(t *testing.T) {
	d := New(t.TempDir())
	d.Withdraw()
	if _, err := d.Route(t.Context(), "abc"); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("Route: %v", err)
	}
}

// oneUse is a proxy with an open request that was last active at the zero time.
type oneUse struct{ Proxy }

func (oneUse) Activities(since time.Time) []types.Activity {
	if !since.IsZero() {
		return nil
	}
	return []types.Activity{{ID: "abc", Open: 1}}
}

// TestActivityIncludesFinishingDaemons checks the sum while a daemon reports, and after its last report.
func TestActivityIncludesFinishingDaemons(t *testing.T) {
	d := New(t.TempDir())
	for _, connections := range []int{2, 0} {
		d.receive(t.Context(), &message{Report: &report{FinishingProcess: client.FinishingProcess{PID: 7, Connections: connections}, Uses: []use{{ID: "abc", Open: 2}}}})
		if got := d.Activities(oneUse{}, time.Now()); len(got) != 1 || got[0].Open != 1+connections || len(d.Finishing()) != connections/2 {
			t.Errorf("with %d connections: %+v, %+v", connections, got, d.Finishing())
		}
	}
}

// TestReadySuccessorAwaitsTheVerdict covers a successor that becomes ready after its predecessor's timeout. It must not take the lock and
// the sockets with it.
func TestReadySuccessorAwaitsTheVerdict(t *testing.T) {
	for received, waits := range map[string]bool{"": false, "false\n": true} {
		p := &Predecessor{control: io.Discard, received: json.NewDecoder(strings.NewReader(received))}
		if p.Notify("READY=1"); p.Waits() != waits {
			t.Errorf("after %q, Waits is %t", received, p.Waits())
		}
	}
}

func TestRelayedRequestRetainsItsArrival(t *testing.T) {
	dir := t.TempDir()
	old, next := New(dir), New(dir)
	serve(t, old)
	files, err := old.Files()
	if err != nil {
		t.Fatal(err)
	}
	next.Inherit(files)
	arrival := make(chan time.Time, 1)
	next.Gate("api", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { arrival <- types.DeliveryOf(r.Context()).Arrival }), nil)
	var served time.Time
	api := old.Gate("api", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		served = time.Now()
		old.CloseGate()
		serve(t, next)
		httpio.Fail(w, errdefs.Unavailablef("the queue is closed"))
	}), nil)
	sent := time.Now()
	api.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/sandboxes", nil))
	if got := <-arrival; got.Before(sent) || got.After(served) {
		t.Errorf("the arrival is %v; want it between %v and %v", got, sent, served)
	}
}
