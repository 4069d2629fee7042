package link

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// inboundLink is one instance of a link that a server has dialed.
type inboundLink struct {
	*pair

	server types.Member
	id     linkID
	// ended is closed when the link has shut down.
	ended chan struct{}
}

// Await accepts a server's link on ln. Use it instead of Run for a member that cannot dial servers. While one server is linked, others are
// rejected. When ctx is canceled, Await closes the connections and waits for their goroutines.
func (l *Link) Await(ctx context.Context, ln net.Listener) error {
	defer l.client.CloseIdleConnections()
	l.mu.Lock()
	l.last = errdefs.Unavailablef("no server has connected yet")
	l.mu.Unlock()
	return ServeConns(ctx, ln, l.cfg.Logger, l.take)
}

// take accepts one of a link's connections.
func (l *Link) take(ctx context.Context, raw net.Conn) error {
	c := tls.Server(raw, &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(hi *tls.ClientHelloInfo) (*tls.Config, error) {
		return settings(hi, l.cfg.AwaitTLS, tls.RequireAndVerifyClientCert, protoControl, protoBulk)
	}})
	if err := handshake(ctx, c); err != nil {
		return err
	}
	id, err := takeHello(c)
	if err != nil {
		return err
	}
	state := c.ConnectionState()
	server, err := l.cfg.Identify(state)
	if err == nil && server.Role != types.RoleServer {
		err = errdefs.Deniedf("%s may not dial this member: only servers may", server)
	}
	if err == nil && state.NegotiatedProtocol == protoControl {
		err = l.takeControl(ctx, c, &inboundLink{pair: &pair{}, server: server, id: id, ended: make(chan struct{})})
	} else if err == nil {
		err = l.takeBulk(ctx, c, server, id)
	}
	if err != nil {
		reject(c, err)
	}
	return err
}

// takeControl installs the connection as the link, replacing the server's previous one, and serves it until it closes.
func (l *Link) takeControl(ctx context.Context, c *tls.Conn, m *inboundLink) error {
	defer close(m.ended)
	if err := l.enter(m); err != nil {
		return err
	}
	defer l.forget(m)
	if err := accept(c); err != nil {
		return nil // the server has disconnected
	}
	s, err := newSession(c, false, false)
	if err != nil {
		return nil // likewise
	}
	defer s.close()
	if m.setControl(s) {
		l.carry(ctx, c.RemoteAddr().String(), m.pair, func(ctx context.Context) { <-ctx.Done() }) // the server keeps the bulk connection up
	}
	return nil
}

// enter installs m and waits for the previous link to shut down. Errors: ErrConflict if a link to another server is up.
func (l *Link) enter(m *inboundLink) error {
	l.mu.Lock()
	old := l.inbound
	if old != nil && old.server != m.server && old.live() {
		l.mu.Unlock()
		return errdefs.Conflictf("%s already has a link to %s", l.cfg.Self, old.server)
	}
	l.inbound = m
	l.mu.Unlock()
	if old != nil {
		old.end()
		<-old.ended
	}
	return nil
}

func (l *Link) forget(m *inboundLink) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.inbound == m {
		l.inbound = nil
	}
}

// takeBulk adds the connection to the server's link and serves it until it closes.
func (l *Link) takeBulk(ctx context.Context, c *tls.Conn, server types.Member, id linkID) error {
	l.mu.Lock()
	m := l.inbound
	l.mu.Unlock()
	if m == nil || m.server != server || m.id != id {
		return errdefs.Conflictf("the link that this bulk connection belongs to is closed")
	}
	if err := accept(c); err != nil {
		return nil //nolint:nilerr // the server has disconnected
	}
	s, err := newSession(c, false, true)
	if err != nil {
		return nil //nolint:nilerr // likewise
	}
	serveBulk(ctx, m.pair, s, l.takeStream)
	return nil
}
