package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Endpoint identifies a node and its direct address.
type Endpoint struct {
	Node types.NodeID
	// Address is the HOST:PORT of the node's Listener; empty if it has none.
	Address string
}

// Opener opens a stream to the head's Node. Hub and Link implement it.
type Opener interface {
	Open(ctx context.Context, h Head) (net.Conn, error)
}

// directTimeout is the timeout of a direct dial. After a failure, streams try the relay first for directPause.
const (
	directTimeout = time.Second
	directPause   = 30 * time.Second
)

// NodeDialerConfig configures a NodeDialer.
type NodeDialerConfig struct {
	// TLS returns a TLS configuration that accepts only the expected member.
	TLS func(expect types.Member) *tls.Config
	// Via relays streams through a server. It may be nil.
	Via Opener
}

// NodeDialer opens streams to nodes, directly if possible and otherwise through a server.
type NodeDialer struct {
	cfg NodeDialerConfig

	mu     sync.Mutex
	failed map[string]time.Time // by address: the last direct dial that failed
}

// NewNodeDialer returns a NodeDialer.
func NewNodeDialer(cfg NodeDialerConfig) *NodeDialer {
	return &NodeDialer{cfg: cfg, failed: make(map[string]time.Time)}
}

// Dial opens a stream to the node, and sets the head's Node from the endpoint. A guest stream is a Conn, except that a node in this process
// returns its own connection. Errors: *RemoteError if the node or the relaying server rejects the stream, ErrUnavailable if neither path
// works.
func (r *NodeDialer) Dial(ctx context.Context, to Endpoint, h Head) (net.Conn, error) {
	h.Node = to.Node
	if to.Address == "" {
		return r.viaServer(ctx, h)
	}
	if r.pausing(to.Address, time.Now()) {
		return r.relayFirst(ctx, to, h)
	}
	c, err := r.direct(ctx, to, h)
	var remote *RemoteError
	if err == nil || errors.As(err, &remote) || ctx.Err() != nil {
		return c, err
	}
	r.recordFailure(to.Address, time.Now())
	c, other := r.viaServer(ctx, h)
	if other != nil && !errors.As(other, &remote) {
		return nil, fmt.Errorf("%w; and directly: %s", other, err.Error()) // its ECONNREFUSED would mean a closed port in the guest
	}
	return c, other
}

// relayFirst dials the node only if no server reaches it, as when it has just restarted or the leader has failed.
func (r *NodeDialer) relayFirst(ctx context.Context, to Endpoint, h Head) (net.Conn, error) {
	c, relayErr := r.viaServer(ctx, h)
	if !errors.Is(relayErr, errdefs.ErrUnavailable) {
		return c, relayErr
	}
	c, err := r.direct(ctx, to, h)
	if _, responded := errors.AsType[*RemoteError](err); err != nil && !responded {
		return nil, relayErr
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.failed, to.Address)
	return c, err
}

// viaServer opens a stream through a server.
func (r *NodeDialer) viaServer(ctx context.Context, h Head) (net.Conn, error) {
	if r.cfg.Via == nil {
		return nil, errdefs.Unavailablef("node %s cannot be dialed, and no server can relay the stream", h.Node)
	}
	return r.cfg.Via.Open(ctx, h)
}

// ArtifactClient returns a client whose requests to BaseURL go to the node's artifact handler. The caller must close its idle connections.
func (r *NodeDialer) ArtifactClient(to Endpoint) *http.Client {
	return &http.Client{Transport: newTransport(false, func(ctx context.Context) (net.Conn, error) {
		return r.Dial(ctx, to, Head{Kind: Artifact})
	})}
}

func (r *NodeDialer) direct(ctx context.Context, to Endpoint, h Head) (net.Conn, error) {
	text, err := h.append(nil)
	if err != nil {
		return nil, err
	}
	conf := r.cfg.TLS(types.Member{Role: types.RoleNode, ID: string(to.Node)})
	c, err := dialTLS(ctx, to.Address, conf, protoDirect, directTimeout)
	if err != nil {
		return nil, fmt.Errorf("dial node %s at %s: %w", to.Node, to.Address, err)
	}
	ctx, cancel := context.WithTimeout(ctx, dialGuestTimeout+headTimeout)
	defer cancel()
	if err := begin(ctx, c, text); err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("open %s stream on node %s: %w", h.Kind, to.Node, err)
	}
	tolerateStalls(c.NetConn())
	return direct{c}, nil
}

// pausing reports whether a direct dial to the address failed recently.
func (r *NodeDialer) pausing(address string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, ok := r.failed[address]
	if ok && now.Sub(at) > directPause {
		delete(r.failed, address)
		return false
	}
	return ok
}

// maxFailed limits the recorded addresses. It exceeds the number of nodes in any cluster.
const maxFailed = 16384

func (r *NodeDialer) recordFailure(address string, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.failed) >= maxFailed {
		clear(r.failed)
	}
	r.failed[address] = now
}
