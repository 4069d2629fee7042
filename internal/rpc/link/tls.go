package link

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// The ALPN protocol names. The number is the protocol version.
const (
	protoControl = "cloister-link/1"
	protoBulk    = "cloister-bulk/1"
	protoDirect  = "cloister-node/1"
)

const (
	dialTimeout      = 5 * time.Second
	handshakeTimeout = 5 * time.Second
	// ackTimeout is how long sent data may remain unacknowledged by the remote host.
	ackTimeout = 10 * time.Second
)

func keepAlive() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 3}
}

// tune configures TCP keep-alive and TCP_USER_TIMEOUT to detect a dead host.
func tune(c net.Conn) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	_ = tcp.SetKeepAliveConfig(keepAlive())
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(ackTimeout.Milliseconds()))
	})
}

// dialTLS connects and performs a TLS handshake for one ALPN protocol.
func dialTLS(ctx context.Context, address string, conf *tls.Config, proto string, timeout time.Duration) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errdefs.ErrUnavailable, err)
	}
	tune(raw)
	conf = conf.Clone()
	conf.NextProtos = []string{proto}
	c := tls.Client(raw, conf)
	if err := c.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, fmt.Errorf("tls: %w: %w", errdefs.ErrUnavailable, err)
	}
	if got := c.ConnectionState().NegotiatedProtocol; got != proto {
		_ = c.Close()
		return nil, fmt.Errorf("%s negotiated %.40q, not %q: %w", address, got, proto, errdefs.ErrUnavailable)
	}
	return c, nil
}

// settings returns the configuration for one handshake: base, or the result of its GetConfigForClient, with the given client authentication
// and protocols.
func settings(hi *tls.ClientHelloInfo, base *tls.Config, auth tls.ClientAuthType, protos ...string) (*tls.Config, error) {
	if base.GetConfigForClient != nil {
		own, err := base.GetConfigForClient(hi)
		if err != nil {
			return nil, err
		}
		if own != nil {
			base = own
		}
	}
	conf := base.Clone()
	conf.ClientAuth, conf.NextProtos = auth, protos
	return conf, nil
}

// linkID identifies one instance of a link, so that its bulk connection can be matched to it.
type linkID [16]byte

// hello sends the link's ID and waits until the peer accepts the connection.
func hello(ctx context.Context, c net.Conn, id linkID) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	return begin(ctx, c, id[:])
}

func takeHello(c net.Conn) (linkID, error) {
	var id linkID
	_ = c.SetReadDeadline(time.Now().Add(headTimeout))
	if _, err := io.ReadFull(c, id[:]); err != nil {
		return id, fmt.Errorf("read hello: %w", err)
	}
	return id, c.SetReadDeadline(time.Time{})
}

// Dial connects to a port of another member and performs a TLS handshake for one ALPN protocol. The connection detects a dead host.
// Errors: ErrUnavailable.
func Dial(ctx context.Context, address string, conf *tls.Config, proto string) (*tls.Conn, error) {
	c, err := dialTLS(ctx, address, conf, proto, dialTimeout)
	if err == nil {
		tolerateStalls(c.NetConn())
	}
	return c, err
}

// Accept performs the TLS handshake of a connection that Dial opened. It requires a verified client certificate.
func Accept(ctx context.Context, raw net.Conn, conf *tls.Config, proto string) (*tls.Conn, error) {
	c := tls.Server(raw, &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(hi *tls.ClientHelloInfo) (*tls.Config, error) {
		return settings(hi, conf, tls.RequireAndVerifyClientCert, proto)
	}})
	if err := handshake(ctx, c); err != nil {
		return nil, err
	}
	tolerateStalls(raw)
	return c, nil
}
