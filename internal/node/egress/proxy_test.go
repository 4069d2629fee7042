package egress

import (
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"testing"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// serveSOCKS runs a SOCKS5 proxy that requires the password "right". Every name leads to webAddr.
func (s *servers) serveSOCKS(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go s.relaySOCKS(c)
	}
}

func (s *servers) relaySOCKS(c net.Conn) {
	defer func() { _ = c.Close() }()
	read := func(n byte) []byte {
		b := make([]byte, n)
		_, _ = io.ReadFull(c, b)
		return b
	}
	read(read(2)[1])
	_, _ = c.Write([]byte{5, 2})
	user := read(read(2)[1])
	if string(read(read(1)[0])) != "right" {
		_, _ = c.Write([]byte{1, 1})
		return
	}
	_, _ = c.Write([]byte{1, 0})
	var name, address string
	if read(4)[3] == 3 {
		name, address = string(read(read(1)[0])), webAddr
	} else {
		address = net.IP(read(4)).String()
	}
	port := strconv.Itoa(int(binary.BigEndian.Uint16(read(2))))
	s.record("socks %s %s:%s", user, cmp.Or(name, address), port)
	var to *net.TCPConn
	if inNamespace(s.outside, func() (err error) {
		to, err = net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address+":"+port)))
		return err
	}) != nil {
		return
	}
	defer func() { _ = to.Close() }()
	_, _ = c.Write([]byte{5, 0, 0, 1, 0, 0, 0, 0, 0, 0})
	go func() { _, _ = io.Copy(to, c); _ = to.CloseWrite() }()
	_, _ = io.Copy(c, to)
}

func newProxyLab(t *testing.T) *lab {
	t.Helper()
	l := newLab(t)
	go l.serveSOCKS(l.listen(l.outside, ":1080"))
	go l.serveSOCKS(tls.NewListener(l.listen(l.outside, ":1443"), l.config))
	return l
}

func TestEgressProxy(t *testing.T) {
	l := newProxyLab(t)
	greeter := l.listen(l.outside, ":22")
	for _, p := range []types.EgressProxy{
		{Address: otherAddr + ":1080", Username: "plain", Password: "right"},
		{Address: "proxy.a.test:1443", Username: "tls", Password: "right", TLS: true, CACert: l.rootPEM},
	} {
		g, in := l.guest(nil), keys("x.a.test", p.Username)
		direct := g.mustDial("tcp4", otherAddr+echoPort)
		in.Proxy = p
		g.inject(only("a.test", "x.a.test", otherAddr), in)
		wantCut(t, "a direct connection", echo(direct, "denied"))
		wantCut(t, "a denied address", g.echo("tcp4", webAddr+echoPort, "denied"))
		g.wantNoName("b.test")
		g.query("tcp", "b.test", dns.TypeA, dns.RcodeRefused)
		g.wantName("a.test")
		wantStatus(t, g.https("x.a.test"), "GET / HTTP/1.1\r\nHost: x.a.test", 200)
		must(t, g.echo("udp4", otherAddr+echoPort, "datagram"))

		go func() { // speaks first, and again after the client's half-close
			if c, err := greeter.Accept(); err == nil {
				_, _ = fmt.Fprint(c, "!")
				_, _ = io.Copy(io.Discard, c)
				_, _ = fmt.Fprint(c, "bye")
				_ = c.Close()
			}
		}()
		c, _ := g.mustDial("tcp4", otherAddr+":22").(*net.TCPConn)
		_, err := c.Read(make([]byte, 1))
		must(t, errors.Join(err, c.CloseWrite()))
		if rest, err := io.ReadAll(c); string(rest) != "bye" {
			t.Errorf("after a half-close: %q, %v", rest, err)
		}
		via := "socks " + p.Username + " "
		l.wantReceived(via+"a.test:80", via+"a.test:443", via+"x.a.test:443", via+otherAddr+":22", "key ["+p.Username)
		l.wantNotReceived("denied", "b.test", via+webAddr)

		open := g.mustDial("tcp4", otherAddr+echoPort)
		must(t, echo(open, "before"))
		g.inject(nil, in)
		must(t, echo(open, "same proxy"))
		in.Proxy.Username = "other"
		g.inject(nil, in)
		wantCut(t, "a connection through the previous proxy", echo(open, "after"))
	}
}

func TestEgressProxyFailsClosed(t *testing.T) {
	l := newProxyLab(t)
	g := l.guest(nil)
	g.inject(nil, keys("a.test", "1"))
	for reason, p := range map[string]types.EgressProxy{
		"connection refused":    {Address: otherAddr + ":1"},
		"authentication failed": {Address: otherAddr + ":1080", Password: "wrong"},
		"blocked range":         {Address: privateAddr + ":1080"},
		"not c.test":            {Address: "a.test:1443", TLS: true, ServerName: "c.test"},
		"unknown authority":     {Address: "a.test:1443", TLS: true, CACert: g.ca.PEM()},
	} {
		p.Username, p.Password = "ada", cmp.Or(p.Password, "right")
		g.inject(nil, types.Injection{Proxy: p})
		wantCut(t, reason, g.echo("tcp4", webAddr+echoPort, "x"))
		g.wantNoName("a.test")
		g.wantLogged("egress proxy", reason)
	}
	l.wantNotReceived("connect", "socks")
	g.inject(nil, types.Injection{Proxy: types.EgressProxy{Address: "a.test:1443", TLS: true, Username: "ada", Password: "right"}})
	g.wantName("a.test")
}
