package servers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// InheritAfter is how long a new leader waits for the nodes before it relies on the previous leader's view of their sandboxes.
	InheritAfter = 2 * time.Second
	// startTimeout is how long a learner may take to start before it is removed, because it blocks further joins.
	startTimeout = 45 * time.Second
	// trimInterval is how often the log is trimmed.
	trimInterval = 10 * time.Second
	// healthWait is how long a removal waits for etcd, which requires that the other servers have been connected for 5 s.
	healthWait = 10 * time.Second
)

// Remove removes a server and its node from the cluster. Errors: ErrNotFound; ErrConflict if it is the leader, if the cluster would lose its
// quorum, or if its node has data and force is not set.
func (m *Manager) Remove(ctx context.Context, idOrName string, force bool) error {
	if _, err := m.list(ctx); err != nil {
		return err
	}
	m.admitting.Lock()
	defer m.admitting.Unlock()
	all, err := m.listSettled(ctx)
	if err != nil {
		return err
	}
	gone, err := find(all, idOrName)
	if err != nil {
		return err
	}
	return m.remove(ctx, all, &gone, force)
}

// listSettled returns the servers. At the start of a term, it first gives them time to send a heartbeat.
func (m *Manager) listSettled(ctx context.Context) ([]Status, error) {
	for {
		all, err := m.list(ctx)
		unheard := slices.ContainsFunc(all.Servers, func(s Status) bool { return s.LastSeenAt.IsZero() })
		if err != nil || !unheard || time.Since(m.cfg.Cluster.Started) > heartbeatTimeout || !retry.Wait(ctx, heartbeatInterval/10) {
			return all.Servers, err
		}
	}
}

// remove requires admitting.
func (m *Manager) remove(ctx context.Context, all []Status, gone *Status, force bool) error {
	if err := checkRemoval(all, gone); err != nil {
		if errdefs.CodeOf(err) == errdefs.CodeIsLeader && !force && gone.Node != "" { // a step-down must not precede another rejection
			return cmp.Or(m.cfg.Nodes.CheckEmpty(gone.Node, gone.Name, false), err)
		}
		return err
	}
	if err := m.removeNode(ctx, gone.Node, force, gone.State == StateUnreachable); err != nil {
		if gone.State == StateUnreachable && errors.Is(err, errdefs.ErrConflict) {
			err = fmt.Errorf("%w; if only its store is damaged, join it again with a token from `cloister token create --role server --replace`", err)
		}
		return fmt.Errorf("remove server %s: %w", gone.Name, err)
	}
	// The request may have come through that server, which exits as soon as etcd has removed it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), healthWait+time.Minute)
	defer cancel()
	if err := m.revokeTokens(ctx, gone.ID); err != nil {
		return fmt.Errorf("revoke the token of server %s: %w", gone.Name, err)
	}
	err := m.cfg.Store.RemoveServer(ctx, gone.Server)
	for end := time.Now().Add(healthWait); errors.Is(err, errdefs.ErrUnavailable) && time.Now().Before(end) && retry.Wait(ctx, heartbeatInterval); {
		err = m.cfg.Store.RemoveServer(ctx, gone.Server)
	}
	if err != nil {
		return fmt.Errorf("remove server %s: %w", gone.Name, err)
	}
	m.mu.Lock()
	delete(m.reports, gone.ID)
	m.mu.Unlock()
	m.emit(ctx, "server_removed", &gone.Server, "removed")
	m.cfg.Nodes.AwaitRegistrations()
	return m.removeNode(ctx, gone.Node, true, true) // a running node has registered again in the meantime
}

// removeNode removes a server's node, if it has one. away means that the node cannot be sent commands.
func (m *Manager) removeNode(ctx context.Context, id types.NodeID, force, away bool) error {
	if !m.cfg.Cluster.Nodes.Has(id) {
		return nil
	}
	n, err := m.cfg.Nodes.GetNode(ctx, string(id))
	if err != nil {
		return err
	}
	return m.cfg.Nodes.Evict(ctx, n, force, away)
}

// StepDown starts the transfer of the leadership to a standby, and returns that standby. Without an ID or name, it chooses one. Errors:
// ErrNotFound, ErrConflict if no standby is ready.
func (m *Manager) StepDown(ctx context.Context, to string) (Status, error) {
	next, err := m.Successor(ctx, to)
	if err == nil {
		m.cfg.Leader.StepDown(next.Server)
	}
	return next, err
}

// Successor returns the standby that StepDown would choose.
func (m *Manager) Successor(ctx context.Context, to string) (Status, error) {
	all, err := m.listSettled(ctx)
	if err != nil {
		return Status{}, err
	}
	return successor(all, to)
}

// Run does the leader's work until ctx is done. It returns immediately on a single server.
func (m *Manager) Run(ctx context.Context) {
	l := m.cfg.Leader
	if l == nil {
		return
	}
	copies := &mirror{Writer: l.Writer, peers: l.Standby.cfg.Peers}
	defer l.Standby.cfg.Audit.Lead(copies)()
	self := m.cfg.Self()
	m.emit(ctx, "leader_elected", &self, "is the leader in term "+l.Term.String())
	defer func() {
		select {
		case <-m.inherited:
			l.Standby.index.Set(m.cfg.Cluster.Index) // this server may lead the next term too
		default:
		}
	}()
	var ports sync.WaitGroup
	defer ports.Wait()
	ports.Go(func() { m.watchPorts(ctx) })
	inherit, tick := time.After(InheritAfter), time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	for w := (watcher{Manager: m, mirror: copies, states: make(map[string]State), strays: make(map[uint64]time.Time)}); ; {
		select {
		case <-ctx.Done():
			return
		case <-inherit:
			if entries, known := l.Standby.index.Entries(); known {
				m.cfg.Nodes.Inherit(ctx, entries)
			}
			close(m.inherited)
		case now := <-tick.C:
			if err := w.check(ctx, now); err != nil && ctx.Err() == nil {
				m.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelDebug, "servers not checked", cluster.ErrAttr(err))
			}
		}
	}
}

// watcher is the state of Run.
type watcher struct {
	*Manager

	mirror *mirror
	// states are the last announced states. strays has the time at which each unstarted etcd member was first seen.
	states    map[string]State
	strays    map[uint64]time.Time
	trimmedAt time.Time
}

func (w *watcher) check(ctx context.Context, now time.Time) error {
	w.cfg.Leader.Standby.images.Want(w.wantedImages(), false)
	all, err := w.list(ctx)
	if err != nil {
		return err
	}
	w.mirror.choose(all.Servers)
	errs := []error{w.announce(ctx, all.Servers)}
	if now.Sub(w.trimmedAt) > trimInterval {
		w.trimmedAt = now
		errs = append(errs, w.trim(ctx, all.Servers))
	}
	if w.admitting.TryLock() {
		defer w.admitting.Unlock()
		errs = append(errs, w.removeStrays(ctx, now), w.promote(ctx, all.Servers, now))
	}
	return errors.Join(errs...)
}

// announce emits an event when a server becomes unreachable or returns.
func (w *watcher) announce(ctx context.Context, all []Status) error {
	for i := range all {
		s, before := &all[i], w.states[all[i].ID]
		switch {
		case s.State == before, s.State == StateSyncing:
			continue
		case s.State == StateUnreachable:
			if min(time.Since(w.cfg.Cluster.Started), time.Since(s.JoinedAt)/10) < heartbeatTimeout && s.LastSeenAt.IsZero() {
				continue // it has had no time to send a heartbeat
			}
			w.emit(ctx, "server_unreachable", &s.Server, "is unreachable")
		case before == StateUnreachable:
			w.emit(ctx, "server_ready", &s.Server, "is ready again")
		case s.Node != "":
			if err := w.cfg.Store.ForgetNodeOf(ctx, s.Server); err != nil {
				return err
			}
		}
		w.states[s.ID] = s.State
	}
	return nil
}

func (w *watcher) promote(ctx context.Context, all []Status, now time.Time) error {
	for _, s := range promotions(all, now) {
		if err := w.cfg.Store.PromoteServer(ctx, s.RaftID); err != nil {
			return err
		}
		w.emit(ctx, "server_promoted", &s.Server, "is now a voter")
	}
	return nil
}

// removeStrays removes the learners whose join was abandoned. It requires admitting.
func (w *watcher) removeStrays(ctx context.Context, now time.Time) error {
	members := slices.DeleteFunc(w.cfg.Store.RaftMembers(), func(r store.RaftMember) bool { return r.Started || r.Voter })
	if len(members) == 0 {
		return nil
	}
	records, err := w.cfg.Store.Servers(ctx)
	for _, r := range members {
		if w.strays[r.ID].IsZero() {
			w.strays[r.ID] = now
		}
		stray := types.Server{RaftID: r.ID, Name: r.Address}
		if i := slices.IndexFunc(records, func(s types.Server) bool { return s.RaftID == r.ID }); i >= 0 {
			stray = records[i]
			stray.Node = "" // a node that did not become a server remains a member
		}
		if err == nil && (stray.ID == "" || now.Sub(w.strays[r.ID]) > startTimeout) {
			if err = w.cfg.Store.RemoveServer(ctx, stray); err == nil {
				w.emit(ctx, "server_removed", &stray, "removed, because it did not finish joining")
			}
		}
	}
	return err
}

// trim trims the log to the positions that the servers have stored.
func (w *watcher) trim(ctx context.Context, all []Status) error {
	own, err := w.cfg.Leader.Standby.follower.Durable(ctx)
	if err != nil {
		return err
	}
	lowest, voters := own, []int64{own}
	w.mu.Lock()
	for i := range all {
		if s := &all[i]; s.Role != RoleLeader {
			if lowest = min(lowest, w.reports[s.ID].Applied); s.votes() {
				voters = append(voters, w.reports[s.ID].Applied)
			}
		}
	}
	w.mu.Unlock()
	slices.Sort(voters)
	return w.cfg.Leader.Writer.Trim(ctx, lowest, min(own, voters[len(voters)-quorum(len(voters))]))
}
