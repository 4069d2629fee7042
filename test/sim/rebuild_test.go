package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// eventWriter is the history itself, or the replication log in front of it.
type eventWriter interface {
	Append(ctx context.Context, events []history.Event) error
}

// diskHistory stores the server's events in SQLite.
type diskHistory struct {
	cluster.History
	db eventWriter
}

func (h diskHistory) Append(ctx context.Context, all []cluster.Event) error {
	out := make([]history.Event, len(all))
	for i, e := range all {
		out[i] = history.Event{
			Time: e.Time, Type: e.Type, NodeID: e.NodeID, Sequence: e.Sequence, SandboxID: e.SandboxID, Project: e.Project, Message: e.Message, Fields: e.Fields, Metadata: e.Metadata,
		}
	}
	return h.db.Append(ctx, out)
}

// restartable is a server with simulated nodes. Its node records and leases are in etcd, and its events in SQLite.
type restartable struct {
	*servertest.Cluster
	store   *store.Store
	history *history.History
	events  eventWriter
	// reports has each node's encoded full report.
	reports map[*servertest.Node][]byte
}

// openFiles gives the server a store and a history of its own.
func (r *restartable) openFiles(tb testing.TB) {
	tb.Helper()
	log := slog.New(slog.DiscardHandler)
	st, storeErr := store.Open(tb.Context(), store.Config{Dir: tb.TempDir(), Logger: log})
	db, err := history.Open(tb.Context(), history.Config{Path: filepath.Join(tb.TempDir(), "history.db"), Logger: log})
	if err := errors.Join(storeErr, err); err != nil {
		tb.Fatal(err)
	}
	var writer sync.WaitGroup
	writer.Go(func() { _ = db.Run(tb.Context()) })
	tb.Cleanup(func() {
		writer.Wait()
		if err := errors.Join(db.Close(), st.Close()); err != nil {
			tb.Error(err)
		}
	})
	r.store, r.history, r.events = st, db, db
}

func newRestartable(tb testing.TB) *restartable {
	tb.Helper()
	r := &restartable{Cluster: servertest.NewCluster(tb, nil), reports: make(map[*servertest.Node][]byte)}
	for i := range rebuildNodes {
		n := servertest.NewNode(types.NodeID(fmt.Sprintf("n%05d", i)))
		for j := range perNode {
			_, err := n.Create(tb.Context(), &agentv1.CreateRequest{
				TemplateId: string(servertest.BaseID), TemplateName: "base", ImageDigest: servertest.BaseDigest, Timeout: durationpb.New(time.Hour),
				Resources: &agentv1.Resources{MilliCpu: 100, MemoryBytes: 64 << 20}, Metadata: map[string]string{"job": strconv.Itoa(j)},
			})
			if err != nil {
				tb.Fatal(err)
			}
		}
		var err error
		if r.reports[n], err = proto.Marshal(&nodev1.ReportRequest{NodeId: string(n.ID), Full: true, Changes: n.Current(), Load: n.Load()}); err != nil {
			tb.Fatal(err)
		}
		r.Agents.Set(n.ID, n)
	}
	return r
}

// start starts a server, and connects all nodes at the same time. It returns without waiting for them. reported waits until every full
// report is acknowledged.
func (r *restartable) start(tb testing.TB) (reported, stop func()) {
	tb.Helper()
	r.Restart(tb, func(cfg *server.Config) {
		servertest.DefaultLimits(cfg)
		cfg.Nodes, cfg.Presences, cfg.History = r.store, r.store.MemberRecords, diskHistory{cfg.History, r.events}
	})
	ctx, cancel := context.WithCancel(tb.Context())
	var running, reporting sync.WaitGroup
	running.Go(func() { _ = r.Run(ctx) })
	for n := range r.reports {
		reporting.Add(1)
		running.Go(func() {
			epoch, err := r.connect(ctx, n)
			reporting.Done()
			for err == nil && retry.Wait(ctx, 2*time.Second) {
				_, err = r.Nodes.Report(ctx, &nodev1.ReportRequest{NodeId: string(n.ID), Epoch: epoch, Load: n.Load()})
			}
			if err != nil && ctx.Err() == nil {
				tb.Error(err)
			}
		})
	}
	return reporting.Wait, func() { cancel(); running.Wait() }
}

// connect registers a node and sends its full report.
func (r *restartable) connect(ctx context.Context, n *servertest.Node) (epoch int64, err error) {
	resp, err := r.Nodes.Register(ctx, &nodev1.RegisterRequest{
		NodeId: string(n.ID), Engines: []*nodev1.Engine{{Name: "gvisor"}}, Capacity: n.Load().GetCapacity(), ImageDigests: []string{servertest.BaseDigest}, Level: int32(types.CurrentLevel),
	})
	var full nodev1.ReportRequest
	if err := errors.Join(err, proto.Unmarshal(r.reports[n], &full)); err != nil {
		return 0, err
	}
	full.Epoch = resp.GetEpoch()
	_, err = r.Nodes.Report(ctx, &full)
	return full.GetEpoch(), err
}

// awaitLeases waits until every node has a lease, as in a cluster that has been running for a while.
func (r *restartable) awaitLeases(tb testing.TB) {
	tb.Helper()
	for retry.Wait(tb.Context(), 50*time.Millisecond) {
		all, err := r.store.Presences(tb.Context())
		if err != nil {
			tb.Fatal(err)
		}
		if len(all) == len(r.reports) {
			return
		}
	}
}

// serve lists all sandboxes and creates one under a quota.
func (r *restartable) serve(tb testing.TB, want int) {
	tb.Helper()
	if page, err := r.Sandboxes.List(tb.Context(), sandboxes.ListQuery{}); err != nil || page.Total != want {
		tb.Errorf("the first list has %d sandboxes, want %d: %v", page.Total, want, err)
	}
	r.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: int64(want) + 1})
	if _, err := r.Sandboxes.Create(tb.Context(), servertest.MinuteRequest()); err != nil {
		tb.Error(err)
	}
}

// BenchmarkRebuild restarts a server with 1,000 nodes and 100,000 sandboxes. It measures the time until a complete list and a create under
// a quota have succeeded, and the time and CPU time until all reports are acknowledged. The nodes' connections and reconnect delays are not
// simulated.
func BenchmarkRebuild(b *testing.B) {
	r := newRestartable(b)
	r.openFiles(b)
	r.measureRestarts(b, func() {})
}

// The size of the cluster in the benchmarks of a restart.
const rebuildNodes, perNode = 1000, 100

// measureRestarts starts the server, and then restarts it in each iteration. replace is called while it is stopped, and its time counts.
func (r *restartable) measureRestarts(b *testing.B, replace func()) {
	b.Helper()
	reported, stop := r.start(b)
	reported()
	var serving, acknowledged, busy time.Duration
	down := 0
	for b.Loop() {
		r.awaitLeases(b)
		stop()
		began, used := time.Now(), cpu(b)
		replace()
		reported, stop = r.start(b)
		r.serve(b, rebuildNodes*perNode)
		serving += time.Since(began)
		reported()
		acknowledged, busy = acknowledged+time.Since(began), busy+cpu(b)-used
		retry.Wait(b.Context(), 2*time.Second) // the server checks heartbeats once per second
		events, err := r.history.Query(b.Context(), history.Query{Type: "node_down", Since: began, Limit: rebuildNodes})
		if err != nil {
			b.Fatal(err)
		}
		down += len(events)
	}
	stop()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(serving.Seconds()/float64(b.N), "s-to-serve")
	b.ReportMetric(acknowledged.Seconds()/float64(b.N), "s-to-acknowledge")
	b.ReportMetric(busy.Seconds()/float64(b.N), "cpu-s")
	b.ReportMetric(float64(down), "nodes-down")
}
