package webhook

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// statusTransport is an in-process receiver.
type statusTransport func(*http.Request) int

func (f statusTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: f(r), Body: io.NopCloser(strings.NewReader("")), Header: http.Header{}, Request: r}, nil
}

// twoEventHistory is a history of two events.
type twoEventHistory struct{ cluster.History }

func (twoEventHistory) Query(_ context.Context, q cluster.EventQuery) ([]cluster.Event, error) {
	var out []cluster.Event
	for id := max(q.After+1, 1); id <= 2 && len(out) < q.Limit; id++ {
		out = append(out, cluster.Event{ID: id, Type: "created", SandboxID: "a"})
	}
	return out, nil
}

// TestRejectedEventsAreRetried rejects one event for hours, across a restart. Later events do not wait, and it arrives once it is accepted.
func TestRejectedEventsAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		began, wanted := time.Now(), atomic.Bool{}
		var mu sync.Mutex
		taken := make(map[string]time.Duration)
		var tries atomic.Int32
		start := func() (*Manager, func()) {
			hs := New(Config{Records: Dir(dir), History: twoEventHistory{}, Log: slog.New(slog.DiscardHandler)})
			hs.open.Transport = statusTransport(func(r *http.Request) int {
				mu.Lock()
				defer mu.Unlock()
				id := r.Header.Get("Webhook-Id")
				if id == "event1" {
					tries.Add(1)
				}
				if id == "event1" && !wanted.Load() {
					return http.StatusNotFound
				}
				taken[id] = time.Since(began)
				return http.StatusOK
			})
			if err := hs.Load(t.Context(), func(context.Context, types.Project) error { return nil }); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { defer close(done); hs.Run(ctx) }()
			return hs, func() { cancel(); <-done }
		}
		hs, stop := start()
		s := newSender(hs, record{Hook: Hook{ID: "hook1", URL: "http://receiver.test/", Secret: newSecret(), Anywhere: true, CreatedAt: began}})
		hs.mu.Lock()
		hs.all["hook1"] = s
		hs.start(s)
		hs.mu.Unlock()
		<-time.After(time.Minute)
		synctest.Wait()
		mu.Lock()
		if at, there := taken["event2"]; !there || at > 20*time.Second {
			t.Errorf("the next event delivered: %v, after %v", there, at)
		}
		mu.Unlock()
		stop()
		hs, stop = start()
		<-time.After(5 * time.Hour)
		sent, err := hs.Get(t.Context(), "hook1")
		if n := tries.Load(); err != nil || len(sent.Deliveries) != 2 || sent.Deliveries[0].State != Waiting || sent.Deliveries[0].TriesLeft < 10 || n < 10 || n > 20 {
			t.Errorf("after 5 hours: %d tries, %+v, %v", n, sent.Deliveries, err)
		}
		wanted.Store(true)
		<-time.After(time.Hour)
		synctest.Wait()
		if sent, err := hs.Get(t.Context(), "hook1"); err != nil || sent.Deliveries[0].State != Delivered || len(hs.all["hook1"].state.Refused) != 0 {
			t.Errorf("after the receiver accepts the event: %+v, %v", sent.Deliveries, err)
		}
		wanted.Store(false)
		if d, err := hs.Redeliver(t.Context(), "hook1", "event1"); err != nil || d.State != Failed || d.Status != http.StatusNotFound {
			t.Errorf("rejected redelivery: %+v, %v", d, err)
		}
		wanted.Store(true)
		if d, err := hs.Redeliver(t.Context(), "hook1", "event1"); err != nil || d.State != Delivered || d.ID != "event1" {
			t.Errorf("redelivery: %+v, %v", d, err)
		}
		for _, id := range []string{"event3", "event0", "test1", "1"} {
			if d, err := hs.Redeliver(t.Context(), "hook1", id); err == nil {
				t.Errorf("%s: %+v", id, d)
			}
		}
		stop()
	})
}

// TestRetriesExpire checks that an event fails after a day, and that the remaining attempts are reported until then.
func TestRetriesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		since := time.Now()
		d := Delivery{State: Waiting, Tries: 1}
		d = d.scheduleRetry(since)
		for left := d.TriesLeft; d.State == Waiting; left-- {
			if d.TriesLeft != left {
				t.Fatalf("try %d: %d left; want %d", d.Tries, d.TriesLeft, left)
			}
			<-time.After(time.Until(d.NextAt))
			d.Tries++
			d = d.scheduleRetry(since)
		}
		if lasted := time.Since(since); lasted < 22*time.Hour || lasted > retryPeriod || d.State != Failed {
			t.Errorf("retries stopped after %v: %+v", lasted, d)
		}
	})
}
