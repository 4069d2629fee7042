package proxy

import (
	"bytes"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/urlpath"
	"github.com/cloister-dev/cloister/internal/proxy/h1"
)

// stringCache caches the strings that usually repeat across a connection's requests, to avoid allocations.
type stringCache struct {
	host, path, id, port string
	ids, ports           [1]string // backing arrays for head.ids and head.ports
}

// maxCachedString limits the length of each cached string, in bytes.
const maxCachedString = 256

// same returns b as a string, reusing the cached one if it is equal.
func same(kept *string, b []byte) string {
	switch {
	case *kept == string(b):
		return *kept
	case len(b) > maxCachedString:
		return string(b)
	}
	*kept = string(b)
	return *kept
}

// routingHead is the fast path's equivalent of headOf. The result is valid until the connection's next request.
func routingHead(h *h1.Head, k *stringCache) (head, error) {
	q := head{method: methodName(h.Method), fields: h, ids: k.ids[:0], ports: k.ports[:0]}
	if err := setTarget(&q, h, k); err != nil {
		return head{}, err
	}
	for i := range h.Fields {
		switch f := &h.Fields[i]; {
		case h1.Is(f.Name, "e2b-sandbox-id"):
			q.ids = append(q.ids, same(&k.id, f.Value))
		case h1.Is(f.Name, "e2b-sandbox-port"):
			q.ports = append(q.ports, same(&k.port, f.Value))
		}
	}
	if q.method == http.MethodOptions {
		q.preflightMethod = h.Get("Access-Control-Request-Method")
	}
	return q, nil
}

// methodName returns a method as a string, without allocating for common methods.
func methodName(m []byte) string {
	switch string(m) {
	case http.MethodGet:
		return http.MethodGet
	case http.MethodPost:
		return http.MethodPost
	case http.MethodPut:
		return http.MethodPut
	}
	return string(m)
}

// setTarget fills in the host, path and query. A plain path is used directly. Any other target is parsed with net/url, so that the result
// matches net/http's.
func setTarget(q *head, h *h1.Head, k *stringCache) error {
	path, query, _ := bytes.Cut(h.Target, []byte{'?'})
	if plainPath(path) {
		q.host, q.path, q.query = same(&k.host, h.Host), same(&k.path, path), string(query)
		return nil
	}
	u, err := url.ParseRequestURI(string(h.Target))
	if err != nil {
		return errdefs.Invalidf("request target %.80q: expected a path that begins with /", h.Target)
	}
	q.host = string(h.Host)
	if u.Host != "" {
		q.host = u.Host
	}
	q.path, q.query = urlpath.Escaped(u), u.RawQuery
	if q.path == "" && u.Host != "" && u.Opaque == "" {
		q.path = "/"
	}
	if u.Opaque != "" || !strings.HasPrefix(q.path, "/") {
		return errdefs.Invalidf("request target %.80q: expected a path that begins with /", h.Target)
	}
	return nil
}

// plainPath reports whether a path starts with a slash and needs no escaping.
func plainPath(path []byte) bool {
	if len(path) == 0 || path[0] != '/' {
		return false
	}
	for i, c := range path {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		case c == '%':
			if !escape(path[i:]) {
				return false
			}
		case strings.IndexByte("/-_.~!$&'()*+,;=:@", c) < 0:
			return false
		}
	}
	return true
}

func escape(s []byte) bool {
	if len(s) < 3 {
		return false
	}
	_, high := hexDigit(s[1])
	_, low := hexDigit(s[2])
	return high && low
}

// compose writes the head of the guest's request into the write buffer.
func (t *transit) compose() {
	c := t.client
	h := &c.head
	out := append(c.out[:0], t.request.method...)
	out = append(append(out, ' '), t.dest.path...)
	if bytes.IndexByte(h.Target, '?') >= 0 {
		out = append(append(out, '?'), t.dest.agentAuth.resigned(t.request.query)...)
	}
	out = append(out, " HTTP/1.1\r\n"...)
	if t.request.host == "" {
		t.request.host = guestAddr(t.dest.target)
	}
	out = h1.AppendField(out, "Host", t.dest.route.Ports.HostFor(t.dest.port, t.request.host)) // servers in guests check it
	for i := range h.Fields {
		f := &h.Fields[i]
		switch {
		case f.Hop || proxyField(f.Name) || t.dest.agentAuth.strip && h1.Is(f.Name, "x-access-token"):
		case h1.Is(f.Name, "cookie") && mayHoldSession(f.Value):
			if left := guestCookies(string(f.Value)); left != "" {
				out = h1.AppendField(out, f.Name, left)
			}
		default:
			out = h1.AppendField(out, f.Name, f.Value)
		}
	}
	if t.dest.agentAuth.token != "" {
		out = h1.AppendField(out, headerAccess, t.dest.agentAuth.token)
	}
	if t.request.client.IsValid() {
		out = append(t.request.client.AppendTo(append(out, "X-Forwarded-For: "...)), "\r\n"...)
	}
	out = h1.AppendField(out, "X-Forwarded-Host", t.request.host)
	out = h1.AppendField(out, "X-Forwarded-Proto", c.scheme())
	if t.dest.prefix != "" {
		out = h1.AppendField(out, "X-Forwarded-Prefix", t.dest.prefix)
	}
	c.out = append(t.appendFraming(out), "\r\n"...)
}

func (c *clientConn) scheme() string {
	if c.secure {
		return "https"
	}
	return "http"
}

// takeArrived adds the part of the body that has arrived to the output of compose.
func (t *transit) takeArrived() error {
	c := t.client
	if t.body.complete.Load() {
		return nil
	}
	c.stopWatch() // any byte that the watch has read belongs to the body
	out, used, err := t.body.take(c.out, c.buf[c.next:c.end])
	c.next += used
	c.out = out
	if t.body.complete.Load() {
		c.startWatch(t)
	}
	return err
}

// proxyField reports whether a field must be hidden from guests: a forwarding field, which only the proxy may set, or the traffic token.
func proxyField(name []byte) bool {
	switch name[0] {
	case 'X', 'x':
		const prefix = "x-forwarded-"
		return len(name) > len(prefix) && h1.Is(name[:len(prefix)], prefix) || h1.Is(name, "x-real-ip")
	case 'F', 'f':
		return h1.Is(name, "forwarded")
	case 'E', 'e':
		return h1.Is(name, "e2b-traffic-access-token")
	}
	return false
}

// appendFraming appends the hop-by-hop fields for the guest's connection.
func (t *transit) appendFraming(out []byte) []byte {
	h := &t.client.head
	if h.Trailers {
		out = append(out, "Te: trailers\r\n"...)
	}
	if t.upgrades() {
		out = h1.AppendField(append(out, "Connection: Upgrade\r\n"...), "Upgrade", h.Protocol)
	}
	switch {
	case h.Chunked:
		out = append(out, "Transfer-Encoding: chunked\r\n"...)
		out = appendTrailerNames(out, h)
	case h.Length >= 0:
		out = append(out, "Content-Length: "...)
		out = append(strconv.AppendInt(out, h.Length, 10), "\r\n"...)
	}
	return out
}

func appendTrailerNames(out []byte, h *h1.Head) []byte {
	for i := range h.Fields {
		if f := &h.Fields[i]; h1.Is(f.Name, "trailer") {
			out = h1.AppendField(out, f.Name, f.Value)
		}
	}
	return out
}

// upgrades reports whether the client requests a protocol upgrade that is allowed.
func (t *transit) upgrades() bool {
	h := &t.client.head
	return h.Upgrade && len(h.Protocol) > 0 && h.Minor > 0 && !h.Chunked && h.Length <= 0 && mayUpgrade(t.dest.port, string(h.Protocol))
}
