package filter

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"

	"golang.org/x/net/proxy"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// throughProxy has the SOCKS5 proxy at the other end of tcp connect to the destination, HOST:PORT. The proxy resolves a name.
func (f *Filter) throughProxy(ctx context.Context, tcp *net.TCPConn, via *types.EgressProxy, destination string) (stream, error) {
	defer context.AfterFunc(ctx, func() { reset(tcp) })()
	var conn stream = tcp
	if via.TLS {
		roots := x509.NewCertPool()
		if roots.AppendCertsFromPEM([]byte(via.CACert)); via.CACert == "" {
			roots = f.currentRoots()
		}
		conn = tls.Client(tcp, &tls.Config{ServerName: cmp.Or(via.ServerName, socket.Hostname(via.Address)), RootCAs: roots, MinVersion: tls.VersionTLS12})
	}
	var login *proxy.Auth
	if via.Username != "" {
		login = &proxy.Auth{User: via.Username, Password: via.Password}
	}
	dialer, err := proxy.SOCKS5("tcp", via.Address, login, openConn{conn})
	if err == nil {
		_, err = dialer.Dial("tcp", destination)
	}
	return conn, err
}

// openConn is a dialer that returns an existing connection.
type openConn struct{ conn net.Conn }

func (o openConn) Dial(_, _ string) (net.Conn, error) { return o.conn, nil }
