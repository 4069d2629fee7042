package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// clusterRole is the server's side of cluster membership: the cluster CA and the port that members connect to. `cloister server` opens the
// port at startup. `cloister up` opens it only once a join token or a member exists, so a single host has no open port.
type clusterRole struct {
	ca       *auth.RotatingCA
	identity *auth.Identity
	hub      *link.Hub
	links    *links
	log      *slog.Logger
	// address is the configured listen address. advertise is the address given to members; if it is empty, it is detected.
	address, advertise string
	certLifetime       time.Duration
	// proxies are the addresses of the proxies that this server dials.
	proxies []string
	// group is nil on a single server. Otherwise it owns the port, and passes the members' connections to this term.
	group *groupRole
	// sockets passes the port of a single server on in a reload, so that members reconnect without a delay.
	sockets *handover.Listeners

	mu       sync.Mutex
	listener net.Listener
	// opened hands the listener to the loop that serves it.
	opened chan net.Listener
}

// serverIDLen is the length of a member ID.
const serverIDLen = 6

// newCluster builds the parts of clusterRole that do not depend on the server, which needs them first. buildHub adds the rest.
func (rs *roles) newCluster(ctx context.Context, plane *planeConfig) (*clusterRole, error) {
	authority, err := openClusterCA(ctx, plane.store)
	if err != nil {
		return nil, fmt.Errorf("open the cluster CA: %w", err)
	}
	identity, err := authority.IssueInTerm(types.Member{Role: types.RoleServer, ID: plane.id}, rs.cfg.CertificateLife, plane.term)
	if err != nil {
		return nil, fmt.Errorf("issue the server certificate: %w", err)
	}
	identity.Denied = plane.store.Denied
	proxies, err := rs.cfg.ProxyAddresses()
	if err != nil {
		return nil, err
	}
	return &clusterRole{
		ca: authority, identity: identity, log: rs.log, address: rs.cfg.ClusterAddr, advertise: rs.cfg.ClusterAdvertise,
		certLifetime: rs.cfg.CertificateLife, proxies: proxies, group: rs.group, sockets: &rs.listeners.handover.Listeners, opened: make(chan net.Listener, 1),
	}, nil
}

// clusterCASecret is the name of the secret that stores the cluster CA's certificates and key.
const clusterCASecret = "cluster-authority"

// openClusterCA returns the cluster CA, and creates it on first use. Rotation replaces it.
func openClusterCA(ctx context.Context, st *store.Store) (*auth.RotatingCA, error) {
	id, err := st.ClusterID(ctx)
	if err != nil {
		return nil, err
	}
	text, err := st.EnsureSecret(ctx, clusterCASecret, func() ([]byte, error) { return auth.NewRotatingCA(id) })
	if err != nil {
		return nil, err
	}
	return auth.OpenRotatingCA(text, func(ctx context.Context, next []byte) error { return st.ReplaceSecret(ctx, clusterCASecret, next) })
}

// Open opens the cluster port unless it is already open. It returns ErrConflict if the port is in use.
func (c *clusterRole) Open(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.listener != nil || c.group != nil {
		return nil
	}
	l, err := c.sockets.Listen(ctx, c.address, func(ctx context.Context, address string) (net.Listener, error) {
		return (&net.ListenConfig{}).Listen(ctx, "tcp", address)
	})
	if err != nil {
		return errdefs.Conflictf("open the cluster port %s: %v; choose another with --cluster-addr, or run `cloister doctor` to find the process that uses it", c.address, err)
	}
	c.listener = l
	c.opened <- l
	c.log.InfoContext(ctx, "cluster port open", slog.String("address", l.Addr().String()))
	return nil
}

// Drop closes a member's links.
func (c *clusterRole) Drop(m types.Member) { c.hub.Drop(m) }

// Connected reports whether a member has a link to this server.
func (c *clusterRole) Connected(m types.Member) bool { return c.hub.Connected(m) }

// Renew issues a new server certificate. Existing links stay open.
func (c *clusterRole) Renew() error { return c.ca.Reissue(c.identity, c.certLifetime, c.Servers()) }

// Own returns the server's identity and the expiry time of its certificate.
func (c *clusterRole) Own() (types.Member, time.Time) {
	return c.identity.Member(), c.identity.Expires()
}

// close closes the cluster port if it was never served.
func (c *clusterRole) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.listener != nil {
		_ = c.listener.Close() // already closed if it was served
	}
	return nil
}

// Servers returns the HOST:PORT at which other hosts reach each server, starting with this one. It returns nil if the port is closed and
// no address is configured.
func (c *clusterRole) Servers() []string {
	if c.group != nil {
		return c.group.tracker.Addresses()
	}
	if c.advertise != "" {
		return []string{c.advertise}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.listener == nil {
		return nil
	}
	return []string{reachable(c.listener.Addr(), "")}
}

// reachable replaces a wildcard listen address with this host's address on the route to peer, or on the default route. A host without a
// route gets loopback.
func reachable(at net.Addr, peer string) string {
	host, port, err := net.SplitHostPort(at.String())
	if err != nil {
		return at.String()
	}
	if ip := net.ParseIP(host); ip != nil && !ip.IsUnspecified() {
		return at.String()
	}
	if peer == "" {
		peer = socket.DefaultRouteProbe
	}
	return net.JoinHostPort(socket.OwnAddress(peer), port)
}

// start serves the cluster port once it is open, dials the listed proxies, and renews the server certificate.
func (c *clusterRole) start(ctx context.Context, loops *errgroup.Group) {
	loops.Go(func() error {
		select {
		case <-ctx.Done():
			return nil
		case l := <-c.opened:
			return c.hub.Serve(ctx, l)
		}
	})
	for _, address := range c.proxies {
		loops.Go(func() error { return c.hub.Dial(ctx, types.RoleProxy, address) })
	}
	loops.Go(func() error { c.renew(ctx); return nil })
}

// renew renews the server certificate whenever it is due, until ctx is done.
func (c *clusterRole) renew(ctx context.Context) {
	for sleepUntil(ctx, c.identity.RenewAt(time.Now(), rand.Float64())) { //nolint:gosec // spreads load
		if err := c.Renew(); err != nil {
			c.log.ErrorContext(ctx, "cannot renew the server certificate; members will reject it once it expires", slog.Any("err", err))
			if !sleepUntil(ctx, time.Now().Add(time.Minute)) {
				return
			}
		}
	}
}

// sleepUntil waits until at. It returns false if ctx is done first.
func sleepUntil(ctx context.Context, at time.Time) bool {
	timer := time.NewTimer(time.Until(at))
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// fromMember admits only requests from members with one of the roles, and adds the member to the request context.
func fromMember(h http.Handler, roles ...types.Role) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		m, ok := link.MemberFrom(r.Context())
		if !ok || !slices.Contains(roles, m.Role) {
			http.Error(w, "not allowed for role "+string(m.Role), http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r.WithContext(membership.WithMember(r.Context(), m)))
	})
}
