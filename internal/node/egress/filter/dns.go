package filter

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

const (
	// queryTimeout limits a query to one upstream server.
	queryTimeout = 3 * time.Second
	// Limits of a sandbox's address cache.
	maxCachedNames     = 256
	maxCachedAddresses = 8
	maxCacheTime       = time.Minute
)

// sessionListener accepts connections as sessions, so that the limits of their sandbox and the memory budget apply to them.
type sessionListener struct {
	net.Listener
	next func() (*session, error)
}

func (l sessionListener) Accept() (net.Conn, error) {
	s, err := l.next()
	if err != nil {
		return nil, err
	}
	return sessionConn{s.guest, s}, nil
}

type sessionConn struct {
	net.Conn
	session *session
}

func (c sessionConn) Close() error {
	c.session.close()
	return nil
}

// serveDNS handles one query of a guest.
func (f *Filter) serveDNS(ctx context.Context, w dns.ResponseWriter, q *dns.Msg) {
	sb := f.sandboxAt(addrPortOf(w.RemoteAddr()).Addr())
	if sb == nil || len(q.Question) != 1 || q.Opcode != dns.OpcodeQuery {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeRefused)) // the client retries
		return
	}
	m, d := sb.currentRules().Resolve(q, f.currentSettings().Resolvers, func(q *dns.Msg, servers []netip.Addr) *dns.Msg { return sb.exchange(ctx, q, servers) })
	e, logged := d.LogEntry(q, m)
	sb.cache.put(e.Name, m)
	if logged {
		sb.log.Append(e)
	}
	size := dns.MaxMsgSize
	if w.RemoteAddr().Network() == "udp" {
		if size = dns.MinMsgSize; q.IsEdns0() != nil {
			size = int(q.IsEdns0().UDPSize())
		}
	}
	m.Truncate(size)
	_ = w.WriteMsg(m) // as above
}

// exchange returns the first complete response of the servers that is not a failure, or else SERVFAIL.
func (sb *sandbox) exchange(ctx context.Context, q *dns.Msg, servers []netip.Addr) *dns.Msg {
	select {
	case sb.queries <- struct{}{}:
		defer func() { <-sb.queries }()
	default:
		servers = nil
	}
	for _, server := range servers {
		at := netip.AddrPortFrom(server, 53).String()
		m, _, err := (&dns.Client{Net: "udp4", Timeout: queryTimeout}).ExchangeContext(ctx, q, at)
		if m != nil && m.Truncated {
			m, _, err = (&dns.Client{Net: "tcp4", Timeout: queryTimeout}).ExchangeContext(ctx, q, at)
		}
		if err == nil && m.Rcode != dns.RcodeServerFailure && m.Rcode != dns.RcodeRefused {
			return m
		}
	}
	return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
}

// lookup returns the IPv4 addresses of an authorized name. It uses neither the host's search domains nor its /etc/hosts.
func (f *Filter) lookup(ctx context.Context, sb *sandbox, name string) ([]netip.Addr, error) {
	if found := sb.cache.get(name); len(found) > 0 {
		return found, nil
	}
	m := sb.exchange(ctx, policy.NewQuery(name, dns.TypeA), f.currentSettings().Resolvers)
	if m.Rcode != dns.RcodeSuccess {
		return nil, fmt.Errorf("DNS lookup: %s", dns.RcodeToString[m.Rcode])
	}
	found := sb.cache.put(name, m)
	if len(found) == 0 {
		return nil, errors.New("the name has no IPv4 address")
	}
	return found, nil
}

// addressCache saves a connection the lookup that the guest has just made. Each sandbox has its own, so that none can observe another's
// lookups. A full cache is emptied.
type addressCache struct {
	mu     sync.Mutex
	byName map[string]cachedAddresses
}

type cachedAddresses struct {
	addresses []netip.Addr
	expires   time.Time
}

// put stores and returns the IPv4 addresses in a response.
func (c *addressCache) put(name string, m *dns.Msg) []netip.Addr {
	var found []netip.Addr
	ttl := maxCacheTime
	for _, rr := range m.Answer {
		ttl = min(ttl, time.Duration(rr.Header().Ttl)*time.Second)
		if record, ok := rr.(*dns.A); ok && len(found) < maxCachedAddresses {
			if a, ok := netip.AddrFromSlice(record.A.To4()); ok {
				found = append(found, a)
			}
		}
	}
	if len(found) == 0 {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName == nil || len(c.byName) >= maxCachedNames {
		c.byName = make(map[string]cachedAddresses)
	}
	c.byName[name] = cachedAddresses{found, time.Now().Add(ttl)}
	return found
}

func (c *addressCache) get(name string) []netip.Addr {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.byName[name]; time.Now().Before(e.expires) {
		return e.addresses
	}
	return nil
}

func (c *addressCache) delete(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byName, name)
}
