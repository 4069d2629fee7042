package link

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Peer is a member that has a link.
type Peer struct {
	types.Member

	// Remote is the address of the member's end of the link.
	Remote netip.AddrPort
	// Dialed is the address passed to Dial. It is empty if the member dialed the server.
	Dialed string
	Since  time.Time
}

// HubConfig configures a Hub.
type HubConfig struct {
	// Self is the server.
	Self types.Member
	// TLS is for members' links. A verified client certificate is required.
	TLS *tls.Config
	// ClientTLS returns the TLS configuration for dialing the expected member. Only Dial needs it.
	ClientTLS func(expect types.Member) *tls.Config
	// JoinTLS is for clients that are not members, which can reach only Join. Nil disables joining.
	JoinTLS *tls.Config
	Join    http.Handler
	// Identify identifies a member by its verified certificate.
	Identify Identify
	// RPC serves members' calls.
	RPC http.Handler
	// OnUp and OnDown are called in order for each member. Replacing a link calls OnDown and then OnUp. They must not block, and either may
	// be nil.
	OnUp, OnDown func(Peer)
	// OnDuplicate is called when a second host with the identity of a connected member is first rejected.
	// It may be nil.
	OnDuplicate func(connected Peer, rejected netip.Addr)
	// Origins lets the hub recognize a copy that connects first after a restart. It may be nil.
	Origins origins
	Logger  *slog.Logger
}

// Hub is the server's end of all links.
type Hub struct {
	cfg    HubConfig
	accept *acceptor

	mu      sync.Mutex
	peers   map[types.Member]*peer
	locals  map[types.NodeID]*acceptor
	clients map[types.Member]*http.Client
	// rejected are the recent claims of copies.
	rejected map[claim]rejection
	// started is when Serve was called.
	started time.Time
}

// NewHub returns a hub that Serve runs.
func NewHub(cfg HubConfig) *Hub {
	return &Hub{
		cfg: cfg, accept: newAcceptor(Handlers{RPC: cfg.RPC}),
		peers: make(map[types.Member]*peer), locals: make(map[types.NodeID]*acceptor), clients: make(map[types.Member]*http.Client),
		rejected: make(map[claim]rejection),
	}
}

// AddLocal registers the node in the server's own process. Streams to it go directly to its handlers.
func (h *Hub) AddLocal(id types.NodeID, handlers Handlers) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.locals[id] = newAcceptor(handlers)
}

// Peers returns the members that have links, in no order.
func (h *Hub) Peers() []Peer {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := make([]Peer, 0, len(h.peers))
	for _, p := range h.peers {
		all = append(all, p.Peer)
	}
	return all
}

// Connected reports whether the member can be called.
func (h *Hub) Connected(m types.Member) bool {
	h.mu.Lock()
	p := h.peers[m]
	h.mu.Unlock()
	if p == nil {
		return false
	}
	s, _ := p.get(RPC)
	return s != nil
}

// Drop closes the member's link, if any. Identify decides whether it may reconnect.
func (h *Hub) Drop(m types.Member) {
	h.mu.Lock()
	p, client := h.peers[m], h.clients[m]
	delete(h.clients, m)
	h.mu.Unlock()
	if client != nil {
		client.CloseIdleConnections()
	}
	if p != nil {
		p.end()
	}
}

// HTTPClient returns a client whose calls to BaseURL go to the member. It survives reconnects, because each call uses the current link.
// Without a link, calls fail with ErrUnavailable.
func (h *Hub) HTTPClient(m types.Member) *http.Client {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.clients[m]
	if c == nil {
		c = &http.Client{Transport: newTransport(true, func(ctx context.Context) (net.Conn, error) {
			return h.open(ctx, m, Head{Kind: RPC})
		})}
		h.clients[m] = c
	}
	return c
}

// NodeClient returns the HTTPClient for a node.
func (h *Hub) NodeClient(id types.NodeID) *http.Client {
	return h.HTTPClient(types.Member{Role: types.RoleNode, ID: string(id)})
}

// Open opens a stream to the head's node. A guest stream is a Conn, except that the local node returns its own connection. Errors:
// ErrUnavailable if the node has no link, *RemoteError if it rejects the stream.
func (h *Hub) Open(ctx context.Context, head Head) (net.Conn, error) {
	h.mu.Lock()
	local := h.locals[head.Node]
	h.mu.Unlock()
	if local != nil {
		return h.openLocal(ctx, local, head)
	}
	return h.open(ctx, types.Member{Role: types.RoleNode, ID: string(head.Node)}, head)
}

// openLocal opens a stream to the node of this process.
func (h *Hub) openLocal(ctx context.Context, local *acceptor, head Head) (net.Conn, error) {
	if head.Kind != Guest || local.handlers.Guest == nil {
		return nil, errdefs.Unsupportedf("%s stream to node %s of this process: call it directly", head.Kind, head.Node)
	}
	return local.handlers.Guest(ctx, h.cfg.Self, head.Sandbox, head.Port)
}

func (h *Hub) open(ctx context.Context, m types.Member, head Head) (net.Conn, error) {
	st, err := h.openRaw(ctx, m, head)
	if err != nil {
		return nil, err
	}
	if head.Kind == Guest {
		return newFramed(st), nil
	}
	return st, nil
}

// openRaw opens a stream on the member's link.
func (h *Hub) openRaw(ctx context.Context, m types.Member, head Head) (*stream, error) {
	h.mu.Lock()
	p := h.peers[m]
	h.mu.Unlock()
	if p == nil {
		return nil, errdefs.Unavailablef("%s has no link to this server", m)
	}
	s, err := p.session(ctx, head.Kind)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", m, err)
	}
	st, err := s.open(ctx, head)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", m, err)
	}
	return st, nil
}

// Serve accepts links and join requests on ln until ctx is canceled. It then closes all connections and waits for their goroutines.
func (h *Hub) Serve(ctx context.Context, ln net.Listener) error {
	h.mu.Lock()
	h.started = time.Now()
	h.mu.Unlock()
	joins := newJoins(h.cfg.Join)
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	serving.Go(func() { joins.serve(ctx) })
	defer serving.Wait()
	defer cancel()
	return ServeConns(ctx, ln, h.cfg.Logger, func(ctx context.Context, raw net.Conn) error { return h.take(ctx, raw, joins) })
}

// tlsFor selects the TLS configuration by the client's ALPN protocols.
func (h *Hub) tlsFor(hi *tls.ClientHelloInfo) (*tls.Config, error) {
	for _, proto := range hi.SupportedProtos {
		if proto == protoControl || proto == protoBulk {
			return settings(hi, h.cfg.TLS, tls.RequireAndVerifyClientCert, protoControl, protoBulk)
		}
	}
	if h.cfg.JoinTLS == nil || h.cfg.Join == nil {
		return nil, errdefs.Unsupportedf("only links of cluster members are accepted here")
	}
	return settings(hi, h.cfg.JoinTLS, tls.NoClientCert, "h2", "http/1.1")
}

func (h *Hub) take(ctx context.Context, raw net.Conn, joins *joins) error {
	c := tls.Server(raw, &tls.Config{GetConfigForClient: h.tlsFor, MinVersion: tls.VersionTLS13})
	if err := handshake(ctx, c); err != nil {
		return err
	}
	state := c.ConnectionState()
	if state.NegotiatedProtocol != protoControl && state.NegotiatedProtocol != protoBulk {
		return joins.take(ctx, c)
	}
	id, err := takeHello(c)
	if err != nil {
		return err
	}
	m, err := h.cfg.Identify(state)
	if err != nil {
		reject(c, err)
		return err
	}
	if state.NegotiatedProtocol == protoControl {
		return h.takeControl(ctx, c, m, id)
	}
	return h.takeBulk(ctx, c, m, id)
}
