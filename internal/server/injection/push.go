package injection

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	refreshInterval = types.EgressCredentialsTTL / 3
	retryInterval   = 2 * time.Second
	sweepInterval   = time.Minute
	// maxNodePushes limits the background pushes to one node, so that a slow node delays no other. maxPushes limits those for one secret.
	maxNodePushes = 4
	maxPushes     = 64
)

// SecretChanged sends new values for the sandboxes that use a secret. It waits for the nodes that respond, and Run retries the others.
func (m *Manager) SecretChanged(ctx context.Context, p types.Project, name string) {
	ctx, cancel := context.WithTimeout(ctx, m.cluster.Limits.CallDeadline)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(maxPushes)
	uses := func(in types.Injection) bool { return SecretsOf(in)[name] }
	for id, b := range m.bindings.All() {
		if b.Project == p && slices.ContainsFunc(slices.Collect(maps.Values(b.Revisions)), uses) {
			g.Go(func() error { m.lockAndPush(ctx, id); return nil })
		}
	}
	_ = g.Wait() // none returns an error
}

// Run renews the values on the nodes and deletes the bindings of deleted sandboxes, until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() {
		for gone := map[types.SandboxID]bool(nil); retry.Wait(ctx, sweepInterval); {
			gone = m.sweep(ctx, gone)
		}
	})
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		case <-tick.C:
		}
		for node, ids := range m.takeDue() {
			tasks.Go(func() { m.pushBatch(ctx, node, ids) })
		}
	}
}

// takeDue returns one batch of sandboxes for each node that can take another.
func (m *Manager) takeDue() map[types.NodeID][]types.SandboxID {
	var ids []types.SandboxID
	m.mu.Lock()
	now := time.Now()
	for id, at := range m.due {
		if !at.After(now) {
			ids = append(ids, id)
		}
	}
	m.mu.Unlock()
	batches := make(map[types.NodeID][]types.SandboxID)
	for _, id := range ids {
		node := m.cluster.HomeOf(id) // not under mu, which the index's observer takes
		batches[node] = append(batches[node], id)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(batches, func(node types.NodeID, _ []types.SandboxID) bool { return m.pushing[node] >= maxNodePushes })
	for node, batch := range batches {
		m.pushing[node]++
		for _, id := range batch {
			delete(m.due, id)
		}
	}
	return batches
}

func (m *Manager) pushBatch(ctx context.Context, node types.NodeID, ids []types.SandboxID) {
	for _, id := range ids {
		m.lockAndPush(ctx, id)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pushing[node]--
	m.wakeRun()
}

// schedule ensures that a sandbox with a binding gets a push within the given time. It does not block.
func (m *Manager) schedule(id types.SandboxID, within time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	at := time.Now().Add(within)
	_, bound := m.bindings.Get(id)
	if due, scheduled := m.due[id]; !bound || scheduled && due.Before(at) {
		return
	}
	if m.due[id] = at; within == 0 {
		m.wakeRun()
	}
}

func (m *Manager) wakeRun() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

func (m *Manager) lockAndPush(ctx context.Context, id types.SandboxID) {
	release, err := m.locks.Acquire(ctx, id)
	if err != nil {
		m.schedule(id, retryInterval)
		return
	}
	defer release()
	m.push(ctx, id)
}

// push sends a sandbox's values to its node, and schedules the next push. The caller holds the sandbox's lock.
func (m *Manager) push(ctx context.Context, id types.SandboxID) {
	b, _ := m.bindings.Get(id)
	box, _ := m.cluster.Index.Get(id)
	if _, ok := b.Revisions[box.Egress.InjectionRevision()]; !ok || box.State.Ended() {
		return
	}
	if err := m.send(ctx, &box, &b); err != nil {
		m.cluster.Log.LogAttrs(ctx, slog.LevelDebug, "egress credentials not sent, retrying", slog.String("sandbox_id", string(id)), cluster.ErrAttr(err))
		m.schedule(id, retryInterval)
	} else if box.State != types.StatePaused {
		m.schedule(id, refreshInterval)
	}
}

func (m *Manager) send(ctx context.Context, box *types.Sandbox, b *binding) error {
	ctx, cancel := context.WithTimeout(ctx, m.cluster.Limits.CallDeadline)
	defer cancel()
	agent, err := m.cluster.Agent(m.cluster.HomeOf(box.ID))
	if err != nil {
		return err
	}
	credentials, err := m.credentials(ctx, box, b)
	if err != nil {
		return err
	}
	content, err := json.Marshal(credentials)
	if err != nil {
		return err
	}
	_, err = agent.SetEgressCredentials(ctx, &agentv1.SetEgressCredentialsRequest{Id: string(box.ID), Credentials: content})
	return err
}

// sweep deletes the bindings of the sandboxes that were also gone in the previous sweep, and returns those that are gone now.
func (m *Manager) sweep(ctx context.Context, before map[types.SandboxID]bool) map[types.SandboxID]bool {
	gone := make(map[types.SandboxID]bool)
	for id := range m.bindings.All() {
		if gone[id] = m.cluster.IsGone(id); !gone[id] || !before[id] || m.cluster.MayDelete(ctx) != nil {
			continue
		}
		release, ok := m.locks.Try(id)
		if !ok {
			continue
		}
		err := m.remove(ctx, id)
		release()
		if err != nil {
			m.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "injection not deleted, retrying", cluster.ErrAttr(err))
			break
		}
	}
	return gone
}
