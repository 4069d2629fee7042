package egress

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/miekg/dns"
)

// echo sends a line and reads it back.
func echo(c net.Conn, text string) error {
	if _, err := fmt.Fprintln(c, text); err != nil {
		return err
	}
	got := make([]byte, len(text)+1)
	if _, err := io.ReadFull(c, got); err != nil {
		return err
	}
	if string(got) != text+"\n" {
		return fmt.Errorf("sent %.40q, received %.40q", text, got)
	}
	return nil
}

// echo sends a line on a new connection and reads it back.
func (g *guest) echo(network, address, text string) error {
	c, err := g.dial(network, address)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	return echo(c, text)
}

// roundTrip sends a raw HTTP request and returns the response with its body.
func roundTrip(c net.Conn, request string) (status int, body string, err error) {
	if _, err := io.WriteString(c, request); err != nil {
		return 0, "", err
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = resp.Body.Close() }()
	raw, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(raw), err
}

func get(c net.Conn, host, path string) (string, error) {
	status, body, err := roundTrip(c, "GET "+path+" HTTP/1.1\r\nHost: "+host+"\r\n\r\n")
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("status %d", status)
	}
	return body, err
}

// open connects to the web server at an address, with TLS for port 443. It verifies the certificate, so the filter cannot have decrypted.
func (g *guest) open(address, port, name string) (net.Conn, error) {
	c, err := g.dial("tcp4", address+":"+port)
	if err != nil || port == "80" {
		return c, err
	}
	secure := tls.Client(c, &tls.Config{ServerName: name, RootCAs: g.lab.roots})
	return secure, secure.Handshake()
}

// fetch requests a name from an address, and returns the address that has responded.
func (g *guest) fetch(address, port, name string) (string, error) {
	c, err := g.open(address, port, name)
	if err != nil {
		return "", err
	}
	defer func() { _ = c.Close() }()
	return get(c, name, "/")
}

// wantName fails the test unless the name leads to webAddr on both ports.
func (g *guest) wantName(name string) {
	g.lab.tb.Helper()
	for _, port := range webPorts {
		if at, err := g.fetch(webAddr, port, name); err != nil || at != webAddr+":"+port {
			g.lab.tb.Errorf("%s on port %s: response from %q, error %v", name, port, at, err)
		}
	}
}

// wantNoName fails the test unless requests for the name fail immediately on both ports.
func (g *guest) wantNoName(name string) {
	g.lab.tb.Helper()
	for _, port := range webPorts {
		_, err := g.fetch(webAddr, port, name)
		wantCut(g.lab.tb, fmt.Sprintf("%q on port %s", name, port), err)
	}
}

var webPorts = []string{"80", "443"}

// exchange sends a DNS query from the guest.
func (g *guest) exchange(network, server string, q *dns.Msg) (*dns.Msg, error) {
	c, err := g.dial(network, server+":53")
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	m, _, err := (&dns.Client{Timeout: timeout}).ExchangeWithConn(q, &dns.Conn{Conn: c})
	return m, err
}

// query asks the guest's DNS server, and fails the test unless the response has the code.
func (g *guest) query(network, name string, kind uint16, code int) *dns.Msg {
	g.lab.tb.Helper()
	m, err := g.exchange(network, resolverAddr, new(dns.Msg).SetQuestion(name+".", kind))
	must(g.lab.tb, err)
	if m.Rcode != code {
		g.lab.tb.Errorf("%s %s by %s: %s, want %s", name, dns.TypeToString[kind], network, dns.RcodeToString[m.Rcode], dns.RcodeToString[code])
	}
	return m
}
