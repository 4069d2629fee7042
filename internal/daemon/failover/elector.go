package failover

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// raftPoll is how often the raft leader is checked. etcd has no notification for the loss of a leader.
	raftPoll = 100 * time.Millisecond
	// holdTimeout is how long a request or connection waits for a leader.
	holdTimeout = 5 * time.Second
	// transferTimeout limits a transfer of the raft leadership.
	transferTimeout = 3 * time.Second
	// leadRetry is the delay after a term could not be built and no other server took over.
	leadRetry = time.Second
)

// Plane is the control plane of one term.
type Plane struct {
	// API handles the requests of clients, and Root those from a server's Unix socket. Standbys handles those of the other servers.
	API, Root, Standbys http.Handler
	// Run runs the control plane and serves the listeners until ctx is done, and then releases its resources.
	Run func(ctx context.Context, members, ssh net.Listener) error
	// Settle returns once enough nodes have reconnected to serve clients.
	Settle func(ctx context.Context)
	// EndStreams ends the responses that would never finish. Flush commits what is only in memory. Both precede a step-down.
	EndStreams func()
	Flush      func(ctx context.Context) error
	// Successor returns the raft ID of the standby that should lead next.
	Successor func(ctx context.Context) (uint64, error)
}

// identity provides the TLS configurations of this server. Its certificate has no term.
type identity interface {
	ServerTLS(protocols ...string) *tls.Config
	ClientTLS(expect types.Member) *tls.Config
}

// Config configures an Elector.
type Config struct {
	Peer     *store.Peer
	Identity identity
	// Tracker receives each new term, and announces it to members.
	Tracker *leader.Tracker
	// Address returns the HOST:PORT of this server's cluster port.
	Address func() string
	// Build builds the control plane for a term. It must start no goroutines.
	Build func(ctx context.Context, term *store.Term) (*Plane, error)
	// Local has the routes that this server serves to other servers even if it does not lead.
	Local *http.ServeMux
	// Receive handles a message from the Send of another server. It must not block.
	Receive func(message []byte) error
	Log     *slog.Logger
}

// Elector runs the terms of one server, and routes requests to the leader. It is safe for concurrent use.
type Elector struct {
	cfg       Config
	raftID    uint64
	transport *http.Transport
	forwarder http.Handler
	messages  messenger
	// stepDowns has capacity 1 and receives the raft ID of the next leader.
	stepDowns chan uint64
	// dismissed is done after DismissClients.
	dismissed context.Context //nolint:containedctx // the lifetime of forwarded requests
	dismiss   context.CancelFunc

	mu sync.Mutex
	// leader is the last record in the store. It is current only while raft follows the same server.
	leader     store.Leader
	raftLeader uint64
	// tenure is done when the record is replaced. requests is done at the same time, unless the leader resigned and so finishes them.
	tenure, requests       context.Context //nolint:containedctx // the lifetime of the leader's term
	endTenure, cutRequests context.CancelFunc
	// failedOver is the last term whose predecessor did not step down.
	failedOver types.Term
	// awakeAt is when the process was last seen running, and wokeAt when it last continued after a freeze.
	awakeAt, wokeAt time.Time
	// term is set while this server leads.
	term *term
	// retiring is set when the daemon stops. ledAt is the last time at which any server was known to lead.
	retiring bool
	ledAt    time.Time
	// relays counts the writes in flight that other servers have forwarded to this one, and clientWrites those of its own clients.
	relays       int
	clientWrites *int
	changed      chan struct{}
}

// New returns an Elector, which Run drives.
func New(cfg Config) *Elector { return newElector(cfg, cfg.Peer.RaftID()) }

func newElector(cfg Config, raftID uint64) *Elector {
	e := &Elector{cfg: cfg, raftID: raftID, stepDowns: make(chan uint64, 1), changed: make(chan struct{}), ledAt: time.Now(), awakeAt: time.Now()}
	e.transport, e.clientWrites = e.newTransport(), new(int)
	e.dismissed, e.dismiss = context.WithCancel(context.Background())
	e.messages.dial = func(ctx context.Context, address string) (net.Conn, error) {
		return e.dialServer(ctx, address, protoMessage)
	}
	e.forwarder = e.newForwarder()
	e.renewContexts()
	return e
}

// renewContexts requires mu.
func (e *Elector) renewContexts() {
	e.tenure, e.endTenure = context.WithCancel(context.Background())
	e.requests, e.cutRequests = context.WithCancel(context.Background())
}

// update applies a change under mu, and wakes all waiters.
func (e *Elector) update(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change()
	close(e.changed)
	e.changed = make(chan struct{})
}

// await blocks until done, which is called under mu, returns true. It returns false if ctx is done first.
func (e *Elector) await(ctx context.Context, done func() bool) bool {
	for {
		e.mu.Lock()
		ok, changed := done(), e.changed
		e.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// Run follows the leader, and leads whenever raft elects this server, until ctx is done.
func (e *Elector) Run(ctx context.Context) error {
	defer e.transport.CloseIdleConnections()
	g, inner := errgroup.WithContext(ctx)
	g.Go(func() error { return e.cfg.Peer.WatchLeader(inner, func(l store.Leader) { e.observe(inner, l) }) })
	g.Go(func() error { e.followRaft(inner); return nil })
	g.Go(func() error { e.campaign(inner); return nil })
	if err := g.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// observe applies a leader record.
func (e *Elector) observe(ctx context.Context, l store.Leader) {
	if e.setLeader(l) && !l.Resigned && l.Server != e.cfg.Peer.File.ID {
		e.cfg.Log.InfoContext(ctx, "following the leader", slog.String("server", l.Server), slog.String("address", l.Address), slog.String("term", l.Term.String()))
	}
	e.announce(ctx)
}

// setLeader stores a leader record, and reports whether it is a new one.
func (e *Elector) setLeader(l store.Leader) (changed bool) {
	e.update(func() {
		if changed = l.Term != e.leader.Term; !changed {
			return
		}
		if e.endTenure(); !l.Resigned {
			e.cutRequests()
		}
		if !l.Resigned && !e.leader.Resigned {
			e.markFailover(l.Term)
		}
		e.leader = l
		e.renewContexts()
		if t := e.term; t != nil && t.store.Leader.Term.Compare(l.Term) < 0 {
			t.end(store.ErrDeposed)
		}
	})
	return changed
}

// announce passes the leader and the servers to the tracker.
func (e *Elector) announce(ctx context.Context) {
	all, err := e.cfg.Peer.Local.Servers(ctx)
	if err != nil {
		return // the next call tries again
	}
	e.mu.Lock()
	state := leader.State{Term: e.leader.Term, Leader: e.leader.Address}
	if e.leader.Resigned {
		state.Leader = ""
	}
	e.mu.Unlock()
	for i := range all {
		state.Servers = append(state.Servers, all[i].Address)
	}
	e.cfg.Tracker.Observe(state)
}

// followRaft tracks the raft leader, and announces changed servers, until ctx is done.
func (e *Elector) followRaft(ctx context.Context) {
	tick, servers := time.NewTicker(raftPoll), time.NewTicker(time.Second)
	defer tick.Stop()
	defer servers.Stop()
	for last := uint64(0); ; {
		elected := e.cfg.Peer.RaftLeaderChanged()
		if now := e.cfg.Peer.RaftLeader(); now != last {
			last = now
			e.update(func() {
				if e.raftLeader = now; e.term != nil && now != e.raftID {
					e.term.end(store.ErrDeposed)
				}
			})
		}
		e.mu.Lock()
		if e.markAwake(); e.hasLeader() {
			e.ledAt = time.Now()
		}
		e.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-elected:
		case <-tick.C:
		case <-servers.C:
			e.announce(ctx)
		}
	}
}

// followsOther reports whether another server leads. It requires mu.
func (e *Elector) followsOther() bool {
	return e.leader.RaftID == e.raftLeader && e.raftLeader != 0 && e.raftLeader != e.raftID && !e.leader.Resigned
}

// hasLeader requires mu.
func (e *Elector) hasLeader() bool { return e.followsOther() || e.term != nil && e.term.serving() }

// Leads reports whether this server is the leader.
func (e *Elector) Leads() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.term != nil && e.term.serving()
}

// Leaderless returns for how long no server has been known to lead, or 0 if one does.
func (e *Elector) Leaderless() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.hasLeader() {
		return 0
	}
	return time.Since(e.ledAt)
}

// Leader waits until another server leads, and returns its address and a context that is done when its term ends.
func (e *Elector) Leader(ctx context.Context) (address string, tenure context.Context, err error) {
	if !e.await(ctx, func() bool { address, tenure = e.leader.Address, e.tenure; return e.followsOther() }) {
		return "", nil, ctx.Err()
	}
	return address, tenure, nil
}

// campaign runs a term whenever this server is the raft leader.
func (e *Elector) campaign(ctx context.Context) {
	retiring := false
	for ctx.Err() == nil && e.await(ctx, func() bool { retiring = e.retiring; return e.raftLeader == e.raftID }) {
		if e.cfg.Peer.RaftLeader() != e.raftID { // followRaft has not noticed the last transfer yet
			retry.Wait(ctx, raftPoll)
			continue
		}
		if retiring && e.transferToAny(ctx) {
			continue
		}
		err := e.lead(ctx)
		if ctx.Err() != nil || errors.Is(err, store.ErrDeposed) {
			continue
		}
		e.cfg.Log.WarnContext(ctx, "this server cannot lead; offering the leadership to the others", slog.Any("err", err))
		if !e.transferToAny(ctx) {
			retry.Wait(ctx, leadRetry)
		}
	}
}

// transferToAny makes any other voter the raft leader, and reports whether this server no longer is.
func (e *Elector) transferToAny(ctx context.Context) bool {
	peer := e.cfg.Peer
	voters := peer.Local.RaftMembers()
	rand.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] }) //nolint:gosec // two servers that cannot lead must not take turns
	for _, m := range voters {
		if m.Voter && m.ID != peer.RaftID() && peer.RaftLeader() == peer.RaftID() {
			_ = e.transfer(ctx, m.ID) // try the next one
		}
	}
	return peer.RaftLeader() != peer.RaftID()
}

func (e *Elector) transfer(ctx context.Context, to uint64) error {
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	return e.cfg.Peer.MoveRaftLeader(ctx, to)
}

// StepDown makes the leader finish its requests and then transfer the leadership to a voter. It does not wait for that.
func (e *Elector) StepDown(raftID uint64) {
	select {
	case e.stepDowns <- raftID:
	default: // one is pending
	}
}

// Retire prepares a shutdown. If this server leads and a standby is ready, it steps down and waits until that standby leads. It
// then waits for the writes that other servers sent during a step-down, which still pass through this one.
func (e *Elector) Retire(ctx context.Context) {
	var own *term
	var plane *Plane
	e.update(func() {
		if e.retiring, own = true, e.term; own != nil {
			plane = own.plane
		}
	})
	ctx, cancel := context.WithTimeout(ctx, drainWrites+holdTimeout)
	defer cancel()
	if plane != nil {
		next, err := plane.Successor(ctx)
		if err != nil {
			return
		}
		e.StepDown(next)
		e.await(ctx, func() bool { return e.followsOther() || e.term != nil && e.term != own })
	}
	e.await(ctx, func() bool { return e.relays == 0 || e.term != nil && e.term.ctx.Err() == nil })
}

// errNoLeader returns the error for a request that found no leader.
func errNoLeader() error {
	return errdefs.Unavailablef("the cluster has no leader: an election takes a few seconds and needs a majority of the servers; `sudo cloister server ls` on a server lists them")
}
