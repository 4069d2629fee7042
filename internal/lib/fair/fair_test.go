package fair

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestOrder runs scripts. "a1" requests a slot for key a, and "A1" does so in the background. "-a1" releases it, or cancels its wait. The log
// has the requests that run, "?a1" for one that waits, and "!a1" for an error.
func TestOrder(t *testing.T) {
	for name, tt := range map[string]struct {
		limits       Limits
		script, want string
	}{
		"keys take turns":   {Limits{Slots: 1}, "a1 a2 a3 a4 b1 b2 -a1 -a2 c1 -b1 -a3 -b2 -c1", "a1 ?a2 ?a3 ?a4 ?b1 ?b2 a2 b1 ?c1 a3 b2 c1 a4"},
		"background":        {Limits{Slots: 1}, "A1 A2 b1 -A1 b2 -b1 -b2", "A1 ?A2 ?b1 b1 ?b2 b2 A2"},
		"a cap per key":     {Limits{Slots: 3, SlotsPerKey: 2}, "a1 a2 a3 b1 c1 -b1 -c1 -a1", "a1 a2 ?a3 b1 ?c1 c1 a3"},
		"a full queue":      {Limits{Slots: 1, MaxQueued: 1}, "a1 a2 a3 A4 b1 -a1 a5", "a1 ?a2 !a3 ?A4 ?b1 a2 ?a5"},
		"cancellation":      {Limits{Slots: 1}, "a1 b1 c1 -b1 -a1", "a1 ?b1 ?c1 !b1 c1"},
		"a key's only one":  {Limits{Slots: 1, AdmitFirst: true}, "a1 a2 b1 b2 -a1 -b1 -a2 a3", "a1 ?a2 b1 ?b2 a2 b2 a3"},
		"it frees no slot":  {Limits{Slots: 1, AdmitFirst: true}, "a1 a2 b1 -b1", "a1 ?a2 b1"},
		"a waiter is first": {Limits{Slots: 1, AdmitFirst: true}, "a1 b1 b2 -b1 b3", "a1 b1 ?b2 ?b3"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, stop, log := NewSemaphore[string](tt.limits), map[string]func(){}, make(chan string, 100)
				for step := range strings.FieldsSeq(tt.script) {
					if id, ok := strings.CutPrefix(step, "-"); ok {
						stop[id]()
					} else {
						stop[step] = request(t, s, step, log)
					}
					synctest.Wait()
				}
				var got []string
				for len(log) > 0 {
					got = append(got, <-log)
				}
				if got := strings.Join(got, " "); got != tt.want {
					t.Errorf("got  %s\nwant %s", got, tt.want)
				}
				for _, cancel := range stop {
					cancel()
				}
				synctest.Wait()
				if n, _ := s.Waiting(); n != 0 || s.used != 0 || len(s.keys) != 0 {
					t.Errorf("%d waiters, %d slots and the keys %v remain", n, s.used, s.keys)
				}
			})
		})
	}
}

func request(t *testing.T, s *Semaphore[string], id string, log chan<- string) (stop func()) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	key := strings.ToLower(id[:1])
	go func() {
		release, err := s.Acquire(ctx, Request[string]{Key: key, Background: key != id[:1], OnWait: func() { log <- "?" + id }})
		if err != nil {
			if log <- "!" + id; !errors.Is(err, ErrQueueFull) && !errors.Is(err, context.Cause(ctx)) {
				t.Errorf("%s: %v", id, err)
			}
			return
		}
		log <- id
		<-ctx.Done()
		release()
	}()
	return stop
}

func TestWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, log := NewSemaphore[string](Limits{Slots: 1}), make(chan string, 100)
		for _, id := range []string{"a1", "B1", "a2", "c1"} {
			request(t, s, id, log)
			<-time.After(time.Second)
		}
		if n, age := s.Waiting(); n != 2 || age != 2*time.Second {
			t.Errorf("%d requests wait for up to %v", n, age)
		}
	})
}

func TestNext(t *testing.T) {
	ineligible := Load{Urgent: true, Running: -1}
	for name, tt := range map[string]struct {
		jobs []Load
		want int
	}{
		"none":               {[]Load{ineligible}, -1},
		"the first":          {[]Load{ineligible, {}, {}}, 1},
		"urgent":             {[]Load{{}, {Urgent: true, Running: 9}, {}}, 1},
		"the key's jobs":     {[]Load{{Running: 2}, {Running: 1, GroupRunning: 9}}, 1},
		"the group's jobs":   {[]Load{{GroupRunning: 2}, {GroupRunning: 1, Turn: 9}}, 1},
		"the longest waiter": {[]Load{{Turn: 2}, {Turn: 1}}, 1},
	} {
		if got := Next(tt.jobs, func(l *Load) (Load, bool) { return *l, *l != ineligible }); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
	}
}
