package egress

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netns"
)

// echoPort has an echo server for TCP and for UDP.
const echoPort = ":7000"

// servers are the lab's DNS, web and echo servers. The tests judge by what they have received.
type servers struct {
	tb      testing.TB
	outside netns.NsHandle
	roots   *x509.CertPool
	rootPEM string
	config  *tls.Config
	ttl     atomic.Int32 // of DNS records, in seconds

	mu       sync.Mutex
	received []string
	records  map[string][]string // the data of DNS records by name, for names that do not lead to webAddr
	udpPeer  net.Addr            // the last client of the UDP echo server
	udp      net.PacketConn
}

func startServers(tb testing.TB, outside netns.NsHandle) *servers {
	tb.Helper()
	s := &servers{tb: tb, outside: outside, records: make(map[string][]string)}
	host, err := netns.Get()
	must(tb, err)
	defer func() { _ = host.Close() }()
	config := s.tlsConfig()
	s.config = config.Clone()
	for _, ns := range []netns.NsHandle{outside, host} {
		web := &http.Server{
			Handler: http.HandlerFunc(s.serveWeb), TLSConfig: config, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
			ConnState: func(c net.Conn, state http.ConnState) {
				if state == http.StateNew {
					s.record("connect %s", c.LocalAddr())
				}
			},
		}
		plain, secure := s.listen(ns, ":80"), s.listen(ns, ":443")
		go func() { _ = web.Serve(plain) }()
		go func() { _ = web.ServeTLS(secure, "", "") }()
		tb.Cleanup(func() { _ = web.Close() })
	}
	for _, a := range []string{resolverAddr, otherResolver} {
		for _, server := range []*dns.Server{{PacketConn: s.listenUDP(a + ":53")}, {Listener: s.listen(outside, a+":53")}} {
			server.Handler = s
			go func() { _ = server.ActivateAndServe() }()
		}
	}
	s.udp = s.listenUDP(webAddr + echoPort)
	for _, c := range []net.PacketConn{s.udp, s.listenUDP(otherAddr + echoPort), s.listenUDP(webAddr + ":443")} {
		go s.echoPackets(c)
	}
	for _, l := range []net.Listener{s.listen(outside, echoPort), s.listen(host, echoPort), s.listen(outside, ":853")} {
		go s.echoStreams(l)
	}
	return s
}

func (s *servers) listen(ns netns.NsHandle, address string) (l net.Listener) {
	s.tb.Helper()
	must(s.tb, inNamespace(ns, func() (err error) { l, err = net.Listen("tcp4", address); return err }))
	s.tb.Cleanup(func() { _ = l.Close() })
	return l
}

func (s *servers) listenUDP(address string) (c net.PacketConn) {
	s.tb.Helper()
	must(s.tb, inNamespace(s.outside, func() (err error) { c, err = net.ListenPacket("udp4", address); return err }))
	s.tb.Cleanup(func() { _ = c.Close() })
	return c
}

func (s *servers) tlsConfig() *tls.Config {
	s.tb.Helper()
	public, key, err := ed25519.GenerateKey(rand.Reader)
	must(s.tb, err)
	template := &x509.Certificate{DNSNames: []string{"a.test", "b.test", "*.a.test", "*.b.test"}, NotAfter: time.Now().Add(24 * time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	must(s.tb, err)
	leaf, err := x509.ParseCertificate(der)
	must(s.tb, err)
	s.roots = x509.NewCertPool()
	s.roots.AddCert(leaf)
	s.rootPEM = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	return &tls.Config{NextProtos: []string{"h2", "http/1.1"}, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

func (s *servers) record(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received = append(s.received, fmt.Sprintf(format, args...))
}

// count returns how many records contain the text.
func (s *servers) count(text string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.received {
		if strings.Contains(r, text) {
			n++
		}
	}
	return n
}

func (s *servers) wantReceived(texts ...string) {
	s.tb.Helper()
	for _, text := range texts {
		if s.count(text) == 0 {
			s.tb.Errorf("no server has received %q", text)
		}
	}
}

// wantNotReceived is meaningful after a later request has made the round trip.
func (s *servers) wantNotReceived(texts ...string) {
	s.tb.Helper()
	for _, text := range texts {
		if s.count(text) > 0 {
			s.tb.Errorf("a server has received %q", text)
		}
	}
}

// serveWeb responds with the address that the client has reached, except on a few special paths.
func (s *servers) serveWeb(w http.ResponseWriter, r *http.Request) {
	at := r.Context().Value(http.LocalAddrContextKey)
	s.record("%s %s %s%s at %s", r.Proto, r.Method, r.Host, r.RequestURI, at)
	if key := r.Header["Key"]; key != nil {
		s.record("key %s for %s %s %s%s", key, r.Proto, r.Method, r.Host, r.RequestURI)
	}
	control := http.NewResponseController(w)
	switch r.URL.Path {
	case "/headers":
		_ = r.Header.Write(w)
	case "/redirect":
		http.Redirect(w, r, "https://b.test/redirected", http.StatusFound)
	case "/empty": // as an error of gRPC
		w.Header()["Content-Length"] = nil
	case "/bytes":
		n, _ := strconv.Atoi(r.URL.RawQuery)
		w.Header().Set("Content-Length", r.URL.RawQuery)
		for chunk := make([]byte, 256<<10); n > 0; n -= len(chunk) {
			_, _ = w.Write(chunk[:min(n, len(chunk))])
		}
	case "/stream": // echoes lines as they arrive, and ends with a trailer
		_ = control.EnableFullDuplex()
		w.Header().Set("Trailer", "Status")
		for lines := bufio.NewScanner(r.Body); lines.Scan(); _ = control.Flush() {
			_, _ = fmt.Fprintln(w, lines.Text())
		}
		w.Header().Set("Status", "done")
	case "/upgrade":
		c, buffered, err := control.Hijack()
		if err != nil {
			return
		}
		defer func() { _ = c.Close() }()
		_, _ = fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, _ = io.Copy(c, buffered)
		_, _ = fmt.Fprint(c, "bye")
	default:
		_, _ = fmt.Fprint(w, at)
	}
}

func (s *servers) setRecords(name string, data ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records[name+"."] = data
}

// ServeDNS responds with the name's records. By default, a name leads to webAddr and expires immediately.
func (s *servers) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	question := q.Question[0]
	s.record("query %s at %s/%s: %s", strings.ToLower(question.Name), w.LocalAddr(), w.LocalAddr().Network(), q.Extra)
	s.mu.Lock()
	data := slices.Clone(s.records[strings.ToLower(question.Name)])
	s.mu.Unlock()
	if data == nil {
		data = []string{"A " + webAddr}
	}
	m, owner := new(dns.Msg).SetReply(q), question.Name
	for _, d := range data {
		rr, err := dns.NewRR(fmt.Sprintf("%s %d IN %s", owner, s.ttl.Load(), d))
		if err != nil {
			continue
		}
		if alias, ok := rr.(*dns.CNAME); ok {
			owner = alias.Target
		}
		if kind := rr.Header().Rrtype; kind == question.Qtype || kind == dns.TypeCNAME {
			m.Answer = append(m.Answer, rr)
		}
	}
	if w.LocalAddr().Network() == "udp" {
		m.Truncate(dns.MinMsgSize)
	}
	_ = w.WriteMsg(m)
}

func (s *servers) echoPackets(c net.PacketConn) {
	for buf := make([]byte, 8192); ; {
		n, from, err := c.ReadFrom(buf)
		if err != nil {
			return
		}
		s.record("udp %s %.20s", c.LocalAddr(), buf[:n])
		s.mu.Lock()
		s.udpPeer = from
		s.mu.Unlock()
		_, _ = c.WriteTo(buf[:n], from)
	}
}

// pushUDP sends a datagram to the last client of the UDP echo server.
func (s *servers) pushUDP(text string) {
	s.tb.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.udp.WriteTo([]byte(text), s.udpPeer)
	must(s.tb, err)
}

func (s *servers) echoStreams(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		s.record("connect %s", c.LocalAddr())
		go func() {
			defer func() { _ = c.Close() }()
			for lines := bufio.NewScanner(c); lines.Scan(); {
				s.record("tcp %s %s", c.LocalAddr(), lines.Text())
				_, _ = fmt.Fprintln(c, lines.Text())
			}
		}()
	}
}
