package routetable_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
)

// positions is a client whose calls of Position the test answers.
type positions struct {
	proxyv1connect.RouteServiceClient

	answer func(context.Context) (*proxyv1.PositionResponse, error)
}

func (p positions) Position(ctx context.Context, _ *proxyv1.PositionRequest) (*proxyv1.PositionResponse, error) {
	return p.answer(ctx)
}

// syncRig is a running table. Each value that the test sends to answers is the response to one query.
type syncRig struct {
	*rig

	answers chan *proxyv1.PositionResponse
	queries atomic.Int64
	watch   chan *proxyv1.WatchResponse
}

func newSyncRig(t *testing.T) *syncRig {
	t.Helper()
	r := &syncRig{answers: make(chan *proxyv1.PositionResponse)}
	r.rig = newRig(t, func(c *routetable.Config) {
		client, _ := c.Server.(proxyv1connect.RouteServiceClient)
		c.CallTimeout, c.Server = time.Hour, positions{client, func(ctx context.Context) (*proxyv1.PositionResponse, error) {
			r.queries.Add(1)
			select {
			case position := <-r.answers:
				return position, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}}
	})
	r.watch = r.stream()
	r.watch <- fullSnapshot(1, route("i1", 1))
	<-r.changed
	return r
}

// sync calls Sync in the background. The channel receives the generation of i1 that the caller sees afterwards.
func (r *syncRig) sync(t *testing.T) <-chan int64 {
	t.Helper()
	seen := make(chan int64, 1)
	go func() {
		r.table.Sync(t.Context())
		got, _ := r.table.Route(t.Context(), "i1")
		seen <- got.Generation
	}()
	return seen
}

func (r *syncRig) change(table string, version int64) {
	r.watch <- &proxyv1.WatchResponse{Table: table, Version: version, Routes: []*proxyv1.Route{route("i1", version)}}
	<-r.changed
}

func TestSyncWaitsForTheWatch(t *testing.T) {
	r := newSyncRig(t)
	seen := r.sync(t)
	r.answers <- &proxyv1.PositionResponse{Table: "t", Version: 3}
	r.change("t", 2)
	r.change("t", 3)
	if got := <-seen; got != 3 || r.queries.Load() != 1 {
		t.Errorf("generation %d after %d queries, want 3 after 1", got, r.queries.Load())
	}
}

func TestSyncFollowsAnotherServer(t *testing.T) {
	r := newSyncRig(t)
	seen := r.sync(t)
	r.answers <- &proxyv1.PositionResponse{Table: "t", Version: 9}
	r.change("next", 2)
	r.answers <- &proxyv1.PositionResponse{Table: "next", Version: 3}
	r.change("next", 3)
	if got := <-seen; got != 3 {
		t.Errorf("generation %d, want 3", got)
	}
}

// newIdleTable returns a table that does not watch, and so stays at the zero position.
func newIdleTable(t *testing.T, answer func(context.Context) (*proxyv1.PositionResponse, error)) *routetable.Table {
	t.Helper()
	table, err := routetable.New(routetable.Config{Server: positions{answer: answer}})
	if err != nil {
		t.Fatal(err)
	}
	return table
}

func TestSyncSharesOnlyLaterQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = time.Second
		var queries, returned atomic.Int64
		table := newIdleTable(t, func(context.Context) (*proxyv1.PositionResponse, error) {
			queries.Add(1)
			<-time.After(roundTrip)
			return &proxyv1.PositionResponse{}, nil
		})
		go table.Sync(t.Context())
		synctest.Sleep(roundTrip / 2)
		for range 100 {
			go func() { table.Sync(t.Context()); returned.Add(1) }()
		}
		for _, want := range []int64{0, 100} {
			synctest.Sleep(roundTrip)
			if returned.Load() != want || queries.Load() != 2 {
				t.Errorf("%d callers returned after %d queries, want %d after 2", returned.Load(), queries.Load(), want)
			}
		}
	})
}

func TestSyncGivesUp(t *testing.T) {
	for name, tt := range map[string]struct {
		position *proxyv1.PositionResponse
		err      error
		want     time.Duration
	}{
		"no server":    {err: errdefs.Unavailablef("no link")},
		"silent watch": {position: &proxyv1.PositionResponse{Table: "t", Version: 1}, want: 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table := newIdleTable(t, func(context.Context) (*proxyv1.PositionResponse, error) { return tt.position, tt.err })
				synctest.Sleep(time.Minute)
				began := time.Now()
				if table.Sync(t.Context()); time.Since(began) != tt.want {
					t.Errorf("Sync took %v, want %v", time.Since(began), tt.want)
				}
			})
		})
	}
}

// A server of 0.5 responds with a plain 404, which Connect does not report as an error from the server.
func TestSyncWithOlderServer(t *testing.T) {
	var queries atomic.Int64
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		queries.Add(1)
		http.NotFound(w, r)
	}))
	defer web.Close()
	table, err := routetable.New(routetable.Config{Server: proxyv1connect.NewRouteServiceClient(web.Client(), web.URL)})
	if err != nil {
		t.Fatal(err)
	}
	if table.Sync(t.Context()); queries.Load() != 1 {
		t.Errorf("%d queries, want 1", queries.Load())
	}
}
