// Package servers manages the servers of a cluster: it admits, promotes and removes them, and reports their health.
//
// A Manager runs on a single server, or on the leader for one term. A Standby runs on each of several servers, and is the other end of the
// Manager's protocol. Consensus and membership are etcd's. Manager.admitting is held while the membership changes, and is acquired before
// Manager.mu, which is never held during I/O.
package servers

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/replication"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Config has the dependencies of a Manager.
type Config struct {
	Cluster *cluster.Cluster
	Store   *store.Store
	Nodes   *nodes.Manager
	// Self describes this server.
	Self func() types.Server
	// ReadToken returns the ID and the hash of a join token.
	ReadToken func(text string) (id, hash string, err error)
	// Grow makes a single server restart as the first of several. It is nil on a leader.
	Grow func(ctx context.Context, joiner types.Server) error
	// ChosenOverlay is the overlay-range that the cluster chose in place of the default, or "".
	ChosenOverlay string
	// NeedsApproval makes each new server wait for Approve. One whose token an API key created always waits.
	NeedsApproval bool
	// Leader is nil on a single server.
	Leader *Leader
}

// Leader has the dependencies that only the leader of several servers has.
type Leader struct {
	Term    types.Term
	Writer  *replication.Writer
	Feed    *replication.Feed
	Standby *Standby
	// SharedFiles returns the secrets that a new server needs, by their path in the data directory.
	SharedFiles func() (map[string][]byte, error)
	// StepDown starts the transfer of the leadership to a server, and does not wait for it.
	StepDown func(to types.Server)
}

// Manager manages the servers. It is safe for concurrent use.
type Manager struct {
	cfg       Config
	admitting sync.Mutex

	mu sync.Mutex
	// reports has the last heartbeat of each standby. changed is closed when one arrives.
	reports map[string]report
	changed chan struct{}
	// probeFailures counts the consecutive failed probes of each standby whose heartbeats arrive.
	probeFailures map[string]int
	// applicants are the hosts that wait for approval, by the ID of their token.
	applicants map[string]applicant
	// inherited is closed once the index is complete enough to replace the copies of the standbys.
	inherited chan struct{}
}

// New returns a Manager.
func New(cfg Config) *Manager {
	return &Manager{cfg: cfg, applicants: make(map[string]applicant), reports: make(map[string]report), changed: make(chan struct{}), inherited: make(chan struct{})}
}

// Role is a server's part in the consensus.
type Role string

// The roles. Leaders and standbys are voters.
const (
	RoleLeader  Role = "leader"
	RoleStandby Role = "standby"
	// RoleLearner has a copy of the data and serves clients, but it does not vote and cannot become the leader.
	RoleLearner Role = "learner"
)

// State is a server's health, as the leader sees it.
type State string

// The states.
const (
	StateReady State = "ready"
	// StateSyncing means that the server lacks events, audit lines or disk images.
	StateSyncing State = "syncing"
	// StateUnreachable means that its heartbeats do not arrive, or that the leader cannot connect to it.
	StateUnreachable State = "unreachable"
	// StateUnknown means that there is no leader, which would know.
	StateUnknown State = "unknown"
)

// Status is a server's record with its health.
type Status struct {
	types.Server

	Role  Role
	State State
	// Lag is the number of log entries that it has not applied. MissingImages is the number of disk images that it lacks.
	Lag           int64
	MissingImages int
	// LastSeenAt is the time of its last heartbeat in this term, or zero. ReadySince is since when it has been ready without interruption.
	LastSeenAt, ReadySince time.Time
	// portClosed means that it is unreachable although its heartbeats arrive.
	portClosed bool
}

func (s *Status) votes() bool { return s.Role != RoleLearner }

// Overview describes all servers.
type Overview struct {
	Term types.Term
	// Servers are sorted by name.
	Servers []Status
	// FaultTolerance is how many more servers can fail before the cluster loses its quorum.
	FaultTolerance int
	// Warnings describe what an administrator should correct.
	Warnings []string
}

// List returns the servers. Errors: ErrUnsupported on a node.
func (m *Manager) List(ctx context.Context) (Overview, error) {
	all, err := m.list(ctx)
	if err == nil {
		all.Warnings = append(all.Warnings, m.approvalWarnings()...)
	}
	return all, err
}

// list is List without the warnings about nodes, whose cost grows with the cluster.
func (m *Manager) list(ctx context.Context) (Overview, error) {
	if m == nil {
		return Overview{}, errdefs.Unsupportedf("this host is not a server: send the request to a server")
	}
	now := time.Now()
	if m.cfg.Leader == nil {
		return Overview{Servers: []Status{{Server: m.cfg.Self(), Role: RoleLeader, State: StateReady, LastSeenAt: now}}}, nil
	}
	all, err := Describe(ctx, m.cfg.Store)
	if err != nil {
		return Overview{}, err
	}
	for i := range all {
		m.addHealth(&all[i], now)
	}
	return Overview{Term: m.cfg.Leader.Term, Servers: all, FaultTolerance: faultTolerance(all), Warnings: warnings(all)}, nil
}

// Describe returns the servers that a store has, sorted by name, without their health and without a leader.
func Describe(ctx context.Context, st *store.Store) ([]Status, error) {
	records, err := st.Servers(ctx)
	if err != nil {
		return nil, fmt.Errorf("list servers: %w", err)
	}
	members, out := st.RaftMembers(), make([]Status, len(records))
	for i, r := range records {
		out[i] = Status{Server: r, Role: RoleLearner, State: StateUnknown}
		if slices.ContainsFunc(members, func(m store.RaftMember) bool { return m.ID == r.RaftID && m.Voter }) {
			out[i].Role = RoleStandby
		}
	}
	slices.SortFunc(out, func(a, b Status) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return out, nil
}

func (m *Manager) addHealth(s *Status, now time.Time) {
	if s.ID == m.cfg.Self().ID {
		s.MissingImages = m.cfg.Leader.Standby.images.Inventory().Missing
		s.Role, s.State, s.LastSeenAt = RoleLeader, StateReady, now
		return
	}
	m.mu.Lock()
	r, failures := m.reports[s.ID], m.probeFailures[s.ID]
	m.mu.Unlock()
	s.Lag, s.MissingImages, s.LastSeenAt = max(0, m.cfg.Leader.Writer.Position()-r.Applied), r.MissingImages, r.at
	switch {
	case !s.heard(now):
		s.State = StateUnreachable
	case failures >= failedProbes:
		s.State, s.portClosed = StateUnreachable, true
	case r.readySince.IsZero():
		s.State = StateSyncing
	default:
		s.State, s.ReadySince = StateReady, r.readySince
	}
	if r.at.IsZero() {
		s.Lag = 0 // unknown
	}
}

// find returns the server with an ID or name. Errors: ErrNotFound.
func find(all []Status, idOrName string) (Status, error) {
	i := slices.IndexFunc(all, func(s Status) bool { return s.ID == idOrName || s.Name == idOrName })
	if i < 0 {
		return Status{}, errdefs.NotFoundf("the cluster has no server %.80q: `cloister server ls` lists the servers", idOrName)
	}
	return all[i], nil
}

// differences describes the shared settings in which a server differs from another.
func differences(own, other map[string]string) (out []string) {
	for _, name := range slices.Sorted(maps.Keys(own)) {
		if theirs, known := other[name]; known && theirs != own[name] {
			out = append(out, fmt.Sprintf("%s is %q instead of %q", name, own[name], theirs))
		}
	}
	return out
}
