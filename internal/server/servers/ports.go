package servers

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// Raft works over connections in either direction, and on its own port. It can therefore elect a server whose cluster port no host can
// reach, because of a firewall or a changed address.
const (
	probeInterval = time.Second
	// failedProbes is the number of consecutive failures after which the leader acts.
	failedProbes = 3
)

func (s *Status) heard(now time.Time) bool { return now.Sub(s.LastSeenAt) <= heartbeatTimeout }

// watchPorts probes the standbys' cluster ports until ctx is done. It steps down if the heartbeats of a majority do not reach its own.
func (m *Manager) watchPorts(ctx context.Context) {
	for unheard := 0; retry.Wait(ctx, probeInterval); {
		all, err := m.listSettled(ctx)
		if err != nil {
			continue
		}
		now := time.Now()
		voters, _ := countVoters(all)
		if heard, _ := countVoters(slices.DeleteFunc(slices.Clone(all), func(s Status) bool { return !s.heard(now) })); heard >= quorum(voters) {
			unheard = 0
			m.recordProbes(all, now, m.probe(ctx, all, func(s *Status) bool { return s.heard(now) }))
		} else if unheard++; unheard >= failedProbes {
			m.yield(ctx, all)
		}
	}
}

// probe reports for each chosen standby whether its cluster port responds.
func (m *Manager) probe(ctx context.Context, all []Status, chosen func(*Status) bool) []bool {
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	open := make([]bool, len(all))
	var probes sync.WaitGroup
	for i := range all {
		if s := &all[i]; s.Role != RoleLeader && chosen(s) {
			probes.Go(func() {
				_, err := m.cfg.Leader.Standby.cfg.Peers.Call(ctx, s.Address, http.MethodHead, ImagePath+"none", nil)
				open[i] = errors.Is(err, errdefs.ErrNotFound)
			})
		}
	}
	probes.Wait()
	return open
}

func (m *Manager) recordProbes(all []Status, now time.Time, open []bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	failures := make(map[string]int)
	for i := range all {
		if s := &all[i]; s.Role != RoleLeader && s.heard(now) && !open[i] {
			failures[s.ID] = m.probeFailures[s.ID] + 1
		}
	}
	m.probeFailures = failures
}

// yield steps down if a voter's cluster port responds.
func (m *Manager) yield(ctx context.Context, all []Status) {
	if i := slices.Index(m.probe(ctx, all, (*Status).votes), true); i >= 0 && ctx.Err() == nil {
		m.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelWarn, "the other servers cannot reach this leader; stepping down",
			slog.String("address", m.cfg.Self().Address), slog.String("to", all[i].Name))
		m.cfg.Leader.StepDown(all[i].Server)
	}
}
