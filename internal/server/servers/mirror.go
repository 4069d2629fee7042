package servers

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/replication"
)

// mirrorTimeout is how long a request waits for a standby before it waits for the log instead.
const mirrorTimeout = 100 * time.Millisecond

// mirror implements audit.Replicator. It copies audit records into the memory of standbys, which is much faster than a commit to the log.
type mirror struct {
	*replication.Writer

	peers peers

	mu sync.Mutex
	// targets are the addresses of as many ready standbys as a quorum needs. known is false if too few are ready.
	targets []string
	known   bool
}

// choose selects the standbys that have responded most recently, and prefers the current ones, whose connections are open.
func (m *mirror) choose(all []Status) {
	m.mu.Lock()
	defer m.mu.Unlock()
	ready := slices.DeleteFunc(slices.Clone(all), func(s Status) bool { return s.Role != RoleStandby || s.State != StateReady })
	slices.SortFunc(ready, func(a, b Status) int { return b.LastSeenAt.Compare(a.LastSeenAt) })
	var current, others []string
	for i := range ready {
		if at := ready[i].Address; slices.Contains(m.targets, at) {
			current = append(current, at)
		} else {
			others = append(others, at)
		}
	}
	voters, _ := countVoters(all)
	needed := quorum(voters) - 1
	if m.targets, m.known = nil, len(ready) >= needed; m.known {
		m.targets = append(current, others...)[:needed]
	}
}

// Mirror implements audit.Replicator. After a failure, it fails immediately until the next call of choose.
func (m *mirror) Mirror(ctx context.Context, queued []audit.Pending) error {
	m.mu.Lock()
	targets, known := m.targets, m.known
	m.mu.Unlock()
	if !known {
		return errdefs.Unavailablef("too few standbys are ready")
	}
	text, err := json.Marshal(queued)
	if err != nil {
		return err
	}
	deadline := time.Now().Add(mirrorTimeout)
	for _, at := range targets {
		if err := m.peers.Send(ctx, at, text, deadline); err != nil {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.targets, m.known = nil, false
			return err
		}
	}
	return nil
}

// ReceiveMirror queues the leader's audit records. The next heartbeat returns them to the leader unless they are logged by then.
func (s *Standby) ReceiveMirror(message []byte) error {
	var records []audit.Pending
	if err := json.Unmarshal(message, &records); err != nil {
		return err
	}
	return s.cfg.Audit.Adopt(records)
}
