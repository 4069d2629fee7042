package servertest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Run runs the server's background loops until the test ends.
func Run(t *testing.T, c *Cluster) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done, run := make(chan error, 1), c.Run // Restart replaces the server
	go func() { done <- run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// Sleep advances the clock of a synctest bubble.
func Sleep(d time.Duration) { <-time.After(d) }

// NewRunningCluster returns a running cluster with the default heartbeat timeouts.
func NewRunningCluster(t *testing.T) *Cluster {
	t.Helper()
	c := NewCluster(t, DefaultLimits)
	Run(t, c)
	return c
}

// Disconnect disconnects node n and advances the clock by d, while the other nodes report every second.
func Disconnect(t *testing.T, c *Cluster, n *Node, d time.Duration, others ...*Node) {
	t.Helper()
	c.Agents.Set(n.ID, nil)
	for ; d > 0; d -= time.Second {
		for _, o := range others {
			if err := c.Report(t, o, false); err != nil {
				t.Fatal(err)
			}
		}
		Sleep(time.Second)
		synctest.Wait()
	}
}

// Limits returns the limits that the tests assume.
func Limits() cluster.Limits {
	return cluster.Limits{
		MaxTimeout: 24 * time.Hour, DefaultResources: types.Resources{MilliCPU: 2000, MemoryBytes: 512 << 20, DiskBytes: 4 << 30},
		SuspectAfter: 6 * time.Second, DownAfter: 15 * time.Second, SnapshotReplicas: 2,
	}
}

// DefaultLimits restores Limits, including the heartbeat timeouts that NewCluster disables.
func DefaultLimits(cfg *server.Config) { cfg.Limits = Limits() }

// WithLeases stores the presence of nodes and proxies, as a real server does. The server must then run.
func WithLeases(cfg *server.Config) { cfg.Presences = cfg.Store.MemberRecords }

// RunServer runs a server's background loops until stop is called or the test ends. It requires a synctest bubble.
func RunServer(t *testing.T, c *server.Server) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	synctest.Wait()
	return stop
}

// Advance advances the clock by d, while the given nodes report every second.
func Advance(t *testing.T, c *Cluster, d time.Duration, reporting ...*Node) {
	t.Helper()
	for ; d > 0; d -= time.Second {
		for _, n := range reporting {
			if err := c.Report(t, n, false); err != nil {
				t.Fatal(err)
			}
		}
		Sleep(time.Second)
		synctest.Wait()
	}
}
