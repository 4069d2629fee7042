package failover

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// The ALPN names of connections between servers.
const (
	// protoServer carries HTTP/1.1.
	protoServer = "cloister-server/1"
	// protoMessage carries the messages of Send.
	protoMessage = "cloister-message/1"
	// protoSSH carries a line with the client's address, followed by its connection to the SSH gateway.
	protoSSH = "cloister-ssh/1"
)

const (
	// helloTimeout limits the wait for the first bytes of a connection.
	helloTimeout = 5 * time.Second
	// shutdownGrace is how long a stopping server finishes the requests of other servers.
	shutdownGrace = 2 * time.Second
)

// Serve serves the cluster port until ctx is done. It handles the connections of other servers and the watches of members. All other
// connections belong to the leader.
func (e *Elector) Serve(ctx context.Context, ln net.Listener) error {
	defer e.messages.closeIdle()
	requests := newConnQueue()
	server := &http.Server{
		Handler: http.HandlerFunc(e.serveServer), ReadHeaderTimeout: time.Minute, IdleTimeout: 10 * time.Minute,
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return socket.WithConn(context.WithValue(ctx, connKey{}, c), c)
		},
	}
	conns, closeConns := context.WithCancel(context.WithoutCancel(ctx))
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	serving.Go(func() { _ = server.Serve(requests) }) // returns at Shutdown
	serving.Go(func() {
		defer closeConns()
		<-ctx.Done()
		grace, cancel := context.WithTimeout(conns, shutdownGrace)
		defer cancel()
		_ = server.Shutdown(grace) // closeConns aborts the rest
	})
	return link.ServeConns(conns, ln, e.cfg.Log, func(ctx context.Context, raw net.Conn) error { return e.take(ctx, raw, requests) })
}

func (e *Elector) take(ctx context.Context, raw net.Conn, requests *connQueue) error {
	c, protocols, err := peekALPN(ctx, raw)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(protocols, func(p string) bool {
		return p == protoServer || p == protoMessage || p == protoSSH || p == leader.Protocol
	})
	if i < 0 {
		return e.passOn(ctx, c, func(t *term) *connQueue { return t.members }, dialPlain)
	}
	secure, err := link.Accept(ctx, c, e.cfg.Identity.ServerTLS(), protocols[i])
	if err != nil {
		return err
	}
	if protocols[i] == leader.Protocol {
		e.cfg.Tracker.Announce(ctx, secure)
		return nil
	}
	from, err := auth.MemberOf(secure.ConnectionState())
	if err == nil {
		err = e.checkServer(ctx, from)
	}
	switch {
	case err != nil:
		return err
	case protocols[i] == protoMessage:
		return receiveMessages(secure, func(message []byte) error {
			if err := e.checkServer(ctx, from); err != nil {
				return err
			}
			return e.cfg.Receive(message)
		})
	case protocols[i] == protoSSH:
		return e.takeSSH(ctx, secure)
	}
	requests.hand(ctx, serverConn{secure, from})
	return nil
}

// serverConn is a connection from another server. It hides its TLS from net/http, which would reject the ALPN name.
type serverConn struct {
	net.Conn

	from types.Member
}

// Unwrap returns the underlying connection.
func (c serverConn) Unwrap() net.Conn { return c.Conn }

type connKey struct{}

// checkServer returns ErrDenied unless a member is a current server. A removed server can still issue itself a certificate.
func (e *Elector) checkServer(ctx context.Context, m types.Member) error {
	if m.Role != types.RoleServer {
		return errdefs.Deniedf("%s is not a server", m)
	}
	return e.cfg.Peer.CheckServer(ctx, m.ID)
}

// serveServer serves a request from another server.
func (e *Elector) serveServer(w http.ResponseWriter, r *http.Request) {
	c := r.Context().Value(connKey{}).(*handedConn)                              //nolint:errcheck,forcetypeassert // set by Serve
	if err := e.checkServer(r.Context(), c.Conn.(serverConn).from); err != nil { //nolint:errcheck,forcetypeassert // handed by take
		httpio.Fail(w, errdefs.Unavailablef("%v", err))
		return
	}
	if text := r.Header.Get(originHeader); text != "" {
		e.dispatch(w, r, parseOrigin(text))
		return
	}
	if local, pattern := e.cfg.Local.Handler(r); pattern != "" {
		local.ServeHTTP(w, r)
		return
	}
	d, err := e.route(r.Context(), time.Now().Add(holdTimeout), func(*term) bool { return true })
	if d.term == nil {
		httpio.Fail(w, errors.Join(errdefs.Unavailablef("this server is not the leader"), err))
		return
	}
	r, cancel := within(d.term.ctx, r)
	defer cancel()
	d.term.plane.Standbys.ServeHTTP(w, r)
}

// passOn serves a connection in this server's term, or splices it to the leader until that leader's term ends.
func (e *Elector) passOn(ctx context.Context, c net.Conn, queue func(*term) *connQueue, dial func(context.Context, string) (net.Conn, error)) error {
	for deadline := time.Now().Add(holdTimeout); ; {
		d, err := e.route(ctx, deadline, func(*term) bool { return true })
		switch {
		case err != nil:
			return err
		case d.term != nil:
			queue(d.term).hand(ctx, c)
			return nil
		}
		if err = splice(ctx, c, d, dial); err == nil || time.Now().After(deadline) || !retry.Wait(ctx, resendDelay) {
			return err
		}
	}
}

// splice connects to the leader, and copies in both directions. It returns an error only if it could not connect.
func splice(ctx context.Context, c net.Conn, d destination, dial func(context.Context, string) (net.Conn, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(d.tenure, cancel)()
	onward, err := dial(ctx, d.leader.Address)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _, _ = c.Close(), onward.Close() })()
	link.Pipe(c, onward)
	return nil
}

func dialPlain(ctx context.Context, address string) (net.Conn, error) {
	return (&net.Dialer{Timeout: holdTimeout}).DialContext(ctx, "tcp", address)
}

// ServeSSH passes the connections of a listener to the leader's SSH gateway, until ctx is done.
func (e *Elector) ServeSSH(ctx context.Context, ln net.Listener) error {
	return link.ServeConns(ctx, ln, e.cfg.Log, e.passOnSSH)
}

func (e *Elector) passOnSSH(ctx context.Context, c net.Conn) error {
	return e.passOn(ctx, c, func(t *term) *connQueue { return t.ssh }, func(ctx context.Context, address string) (net.Conn, error) {
		onward, err := e.dialServer(ctx, address, protoSSH)
		if err != nil {
			return nil, err
		}
		if _, err := io.WriteString(onward, c.RemoteAddr().String()+"\n"); err != nil {
			return nil, errors.Join(err, onward.Close())
		}
		return onward, nil
	})
}

// takeSSH serves a client's connection that another server has passed on.
func (e *Elector) takeSSH(ctx context.Context, c net.Conn) error {
	r := bufio.NewReader(c)
	line, err := r.ReadSlice('\n')
	if err != nil {
		return err
	}
	client, err := netip.ParseAddrPort(strings.TrimSpace(string(line)))
	if err != nil {
		return err
	}
	return e.passOnSSH(ctx, &replayConn{Conn: c, r: r, remote: net.TCPAddrFromAddrPort(client)})
}
