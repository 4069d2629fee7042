package webhook_test

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// memoryHistory is an in-memory history.
type memoryHistory struct {
	mu  sync.Mutex
	all []cluster.Event
}

func (p *memoryHistory) Append(_ context.Context, events []cluster.Event) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range events {
		e.ID, e.Time = int64(len(p.all)+1), time.Now()
		p.all = append(p.all, e)
	}
	return nil
}

func (p *memoryHistory) Query(_ context.Context, q cluster.EventQuery) ([]cluster.Event, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var out []cluster.Event
	for _, e := range p.all {
		if e.ID > q.After && q.Scope.Sees(e.Project) {
			out = append(out, e)
		}
	}
	if q.After == 0 && q.Since.IsZero() {
		return out[max(0, len(out)-q.Limit):], nil
	}
	return out[:min(len(out), q.Limit)], nil
}

// receiver is a local HTTP server for deliveries.
type receiver struct {
	*httptest.Server

	got chan *http.Request
}

// newReceiver responds with a status, and records each request with a readable body.
func newReceiver(t *testing.T, answer http.HandlerFunc) *receiver {
	t.Helper()
	r := &receiver{got: make(chan *http.Request, 1000)}
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, err := io.ReadAll(req.Body)
		if err != nil {
			t.Error(err)
		}
		req.Body = io.NopCloser(strings.NewReader(string(body)))
		r.got <- req
		answer(w, req)
	}))
	t.Cleanup(r.Close)
	return r
}

func respondOK(http.ResponseWriter, *http.Request) {}

func (r *receiver) next(t *testing.T) (client.Event, *http.Request, []byte) {
	t.Helper()
	select {
	case req := <-r.got:
		body, err := io.ReadAll(req.Body)
		var e client.Event
		if err := errors.Join(err, json.Unmarshal(body, &e)); err != nil {
			t.Fatalf("%s: %v", body, err)
		}
		return e, req, body
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting for a delivery")
		return client.Event{}, nil, nil
	}
}

// start returns a running manager for a history, and a function that stops it.
func start(t *testing.T, dir string, p *memoryHistory, allowed ...string) (*webhook.Manager, cluster.History, func()) {
	t.Helper()
	hs := webhook.New(webhook.Config{Records: webhook.Dir(dir), History: p, Outbound: safedial.Rules{Allowed: allowed}, Log: slog.New(slog.DiscardHandler)})
	if err := hs.Load(t.Context(), func(context.Context, types.Project) error { return nil }); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); hs.Run(ctx) }()
	stop := sync.OnceFunc(func() { cancel(); <-done })
	t.Cleanup(stop)
	return hs, hs.Watch(p), stop
}

func appendEvents(t *testing.T, h cluster.History, events ...cluster.Event) {
	t.Helper()
	if err := h.Append(t.Context(), events); err != nil {
		t.Fatal(err)
	}
}

func address(r *receiver) string { return strings.TrimPrefix(r.URL, "http://") }

// TestDeliveriesAreSignedAndOrdered checks that a project's events arrive in order with valid signatures, and that a restart loses and repeats none.
func TestDeliveriesAreSignedAndOrdered(t *testing.T) {
	dir, p, r := t.TempDir(), &memoryHistory{}, newReceiver(t, respondOK)
	hs, h, stop := start(t, dir, p, address(r))
	appendEvents(t, h, cluster.Event{Type: "created", Project: "course", SandboxID: "before"})
	course := types.InProject(t.Context(), "course")
	to := r.URL + "/hook"
	made, err := hs.Create(course, webhook.Change{URL: &to, Events: &[]string{" Created", "killed"}})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		appendEvents(t, h, cluster.Event{Type: "created", Project: "other", SandboxID: "a"}, cluster.Event{Type: "started", Project: "course", SandboxID: "a"},
			cluster.Event{Type: "created", Project: "course", SandboxID: "a", Message: strconv.Itoa(i)})
	}
	for i := range 20 {
		e, req, body := r.next(t)
		key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(made.Secret, "whsec_"))
		if err != nil {
			t.Fatal(err)
		}
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(req.Header.Get("Webhook-Id") + "." + req.Header.Get("Webhook-Timestamp") + "." + string(body)))
		if want := "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)); req.Header.Get("Webhook-Signature") != want || req.URL.Path != "/hook" {
			t.Errorf("%s is signed %s; want %s", req.URL, req.Header.Get("Webhook-Signature"), want)
		}
		if e.Message != strconv.Itoa(i) || e.Project != "course" || e.Type != "created" {
			t.Fatalf("event %d is %+v", i, e)
		}
	}
	polltest.Until(t, "the last delivery to be recorded", func() bool {
		sent, err := hs.Get(course, made.ID)
		return err == nil && len(sent.Deliveries) >= 20
	})
	stop()
	appendEvents(t, h, cluster.Event{Type: "killed", Project: "course", SandboxID: "a"})
	hs, _, _ = start(t, dir, p, address(r))
	if e, _, _ := r.next(t); e.Type != "killed" {
		t.Errorf("after a restart: %+v", e)
	}
	if _, err := hs.Get(types.InProject(t.Context(), "other"), made.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("another project: %v", err)
	}
}

// TestNextTry checks the time of the next attempt, and the remaining attempts of a rejected event.
func TestNextTry(t *testing.T) {
	for status, left := range map[int]bool{http.StatusNotFound: true, http.StatusInternalServerError: false} {
		p, r := &memoryHistory{}, newReceiver(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
		hs, h, _ := start(t, t.TempDir(), p, address(r))
		made, err := hs.Create(t.Context(), webhook.Change{URL: &r.URL})
		if err != nil {
			t.Fatal(err)
		}
		appendEvents(t, h, cluster.Event{Type: "created", SandboxID: "a"})
		r.next(t)
		var sent webhook.Status
		for len(sent.Deliveries) == 0 { // recorded after the response arrives
			if sent, err = hs.Get(t.Context(), made.ID); err != nil {
				t.Fatal(err)
			}
		}
		if d := sent.Deliveries[0]; d.State != webhook.Waiting || d.Tries != 1 || !d.NextAt.After(d.At) || (d.TriesLeft > 20) != left {
			t.Errorf("status %d: %+v; want tries left: %v", status, d, left)
		}
	}
}

// TestDeadReceiver checks that a dead receiver delays no other webhook, and catches up when it returns.
func TestDeadReceiver(t *testing.T) {
	var down sync.Map
	down.Store("down", true)
	p, well := &memoryHistory{}, newReceiver(t, respondOK)
	dead := newReceiver(t, func(w http.ResponseWriter, _ *http.Request) {
		if _, is := down.Load("down"); is {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	hs, h, _ := start(t, t.TempDir(), p, address(well), address(dead))
	var ids []string
	for _, r := range []*receiver{dead, well} {
		made, err := hs.Create(t.Context(), webhook.Change{URL: &r.URL})
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, made.ID)
	}
	for i := range 40 {
		appendEvents(t, h, cluster.Event{Type: "created", SandboxID: "a", Message: strconv.Itoa(i)})
	}
	for i := range 40 {
		if e, _, _ := well.next(t); e.Message != strconv.Itoa(i) {
			t.Fatalf("event %d is %+v", i, e)
		}
	}
	if e, _, _ := dead.next(t); e.Message != "0" {
		t.Errorf("first %+v", e)
	}
	down.Delete("down")
	if e, _, _ := dead.next(t); e.Message != "0" {
		t.Errorf("retry: %+v", e)
	}
	for i := range 39 {
		if e, _, _ := dead.next(t); e.Message != strconv.Itoa(i+1) {
			t.Fatalf("event %d is %+v", i+1, e)
		}
	}
	sent, err := hs.Get(t.Context(), ids[0])
	if err != nil || len(sent.Deliveries) < 39 || sent.Deliveries[len(sent.Deliveries)-1].Tries != 2 {
		t.Errorf("%v, %+v", err, sent)
	}
}

// TestOutboundRules checks that a project owner's webhook cannot reach this host, directly or by a redirect. An administrator's can.
func TestOutboundRules(t *testing.T) {
	inside := newReceiver(t, respondOK)
	door := newReceiver(t, func(w http.ResponseWriter, req *http.Request) {
		http.Redirect(w, req, inside.URL, http.StatusTemporaryRedirect)
	})
	hs, _, _ := start(t, t.TempDir(), &memoryHistory{}, address(door))
	for _, url := range []string{inside.URL, strings.Replace(inside.URL, "127.0.0.1", "localhost", 1)} {
		if _, err := hs.Create(t.Context(), webhook.Change{URL: &url}); !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "closed to this caller") {
			t.Errorf("create with URL %s: %v, want ErrDenied", url, err)
		}
	}
	for _, tt := range []struct {
		url      string
		anywhere bool
		state    string
		says     string
	}{
		{door.URL, false, webhook.Failed, ""},
		{inside.URL, true, webhook.Delivered, ""},
	} {
		made, err := hs.Create(t.Context(), webhook.Change{URL: &tt.url, Anywhere: tt.anywhere})
		if err != nil {
			t.Fatal(err)
		}
		d, err := hs.Test(t.Context(), made.ID)
		if err != nil || d.State != tt.state || !strings.Contains(d.Answer, tt.says) || len(inside.got) > 0 != tt.anywhere {
			t.Errorf("%s: %+v, %v, %d arrived", tt.url, d, err, len(inside.got))
		}
		if err := hs.Delete(t.Context(), strings.ToUpper(made.ID)); err != nil {
			t.Error(err)
		}
	}
}

func TestCreateRejectsInvalidWebhooks(t *testing.T) {
	hs, _, _ := start(t, t.TempDir(), &memoryHistory{})
	for url, says := range map[string]string{"": "must be https://HOST/PATH", "example.org/x": "must be https://", "ftp://a/b": "must be https://", "https://u:p@example.org": "without a user name or password"} {
		if _, err := hs.Create(t.Context(), webhook.Change{URL: &url}); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v", url, err)
		}
	}
	url := "https://example.org"
	if _, err := hs.Create(t.Context(), webhook.Change{URL: &url, Events: &[]string{"born"}}); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "created, ") {
		t.Errorf("unknown event type: %v", err)
	}
	for project, want := range map[types.Project]bool{"course": false, "": true} {
		made, err := hs.Create(types.InProject(t.Context(), project), webhook.Change{URL: &url, Events: &[]string{"node_down"}})
		if (err == nil) != want || err != nil && !strings.Contains(err.Error(), "never occurs in the project course") {
			t.Errorf("cluster event type in project %s: %v", project, err)
		}
		if err == nil {
			err = hs.Delete(t.Context(), made.ID)
		}
		if err != nil && want {
			t.Error(err)
		}
	}
	for i := range 11 {
		if _, err := hs.Create(t.Context(), webhook.Change{URL: &url}); errors.Is(err, errdefs.ErrConflict) != (i == 10) {
			t.Errorf("hook %d: %v", i, err)
		}
	}
}
