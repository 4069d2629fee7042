package proxy

import (
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/urlpath"
)

// The headers that select a sandbox if the host name does not.
const (
	headerSandboxID   = "E2b-Sandbox-Id"
	headerSandboxPort = "E2b-Sandbox-Port"
)

// Size limits for the fields of a signed file URL.
const (
	maxSignedField = 4096
	maxSignature   = 256
)

// form is how a request specifies its sandbox.
type form string

const (
	formHost      form = "host"
	formHeader    form = "header"
	formPath      form = "path"
	formSignature form = "signature"
	formOwn       form = "own" // a request for the proxy's own endpoints
)

// head has the parts of a request that routing uses.
type head struct {
	method string
	host   string // as sent, with or without a port
	path   string // escaped as sent, starting with "/"
	query  string
	ids    []string // the values of E2b-Sandbox-Id
	ports  []string // the values of E2b-Sandbox-Port
	// preflightMethod is the Access-Control-Request-Method of a CORS preflight.
	preflightMethod string
	fields          fields
	// client is the client's address; zero if unknown.
	client netip.Addr
}

// fields are the header fields of a request.
type fields interface {
	// Get returns the first value of the field with the given canonical name, or "".
	Get(name string) string
}

// headOf returns the head of r. A request target that is not a path is ErrInvalid.
func headOf(r *http.Request) (head, error) {
	escaped := urlpath.Escaped(r.URL)
	if r.URL.Opaque != "" || !strings.HasPrefix(escaped, "/") {
		return head{}, errdefs.Invalidf("request target %.80q: expected a path that begins with /", r.RequestURI)
	}
	h := head{
		method: r.Method, host: r.Host, path: escaped, query: r.URL.RawQuery,
		ids: r.Header.Values(headerSandboxID), ports: r.Header.Values(headerSandboxPort), fields: r.Header,
	}
	if r.Method == http.MethodOptions {
		h.preflightMethod = r.Header.Get("Access-Control-Request-Method")
	}
	return h, nil
}

// target is the sandbox, port and path that a request addresses.
type target struct {
	form form
	id   types.SandboxID // empty for formSignature
	port uint16
	// path is the escaped path that the guest receives. prefix is the part that was stripped from its front.
	path, prefix string
	signed       types.SignedURL // for formSignature
}

// rules has the proxy's domain and its own host names. It is immutable.
type rules struct {
	domain string
	public map[string]bool
}

func newRules(domain string, publicHosts []string) rules {
	r := rules{domain: hostname(domain), public: make(map[string]bool, len(publicHosts))}
	for _, h := range publicHosts {
		r.public[hostname(h)] = true
	}
	return r
}

// parse determines a request's target. It tries the host name, or the headers if all sandboxes share the host name, and then the path.
// Errors: ErrInvalid.
func (ru rules) parse(h head) (target, error) {
	name := hostname(h.host)
	if !ru.shared(name) {
		if t, ok, err := ru.fromLabel(name, h.path); ok || err != nil {
			return t, err
		}
	} else if t, ok, err := fromHeaders(h); ok || err != nil {
		return t, err
	}
	if t, ok, err := fromPath(h.path); ok || err != nil {
		return t, err
	}
	if !ru.shared(name) {
		return target{}, errdefs.Invalidf("host %.80q names no sandbox: expected <port>-<sandbox id>.%s, or the path /sandbox/<sandbox id>/<port>/", h.host, ru.domainOr("<domain>"))
	}
	switch h.path {
	case "/healthz", "/readyz":
		return target{form: formOwn, path: h.path}, nil
	case "/files":
		return fromSignature(h)
	}
	return target{}, errdefs.Invalidf("the request names no sandbox: send %s and %s, or use the path /sandbox/<sandbox id>/<port>/", headerSandboxID, headerSandboxPort)
}

func (ru rules) domainOr(otherwise string) string {
	if ru.domain == "" {
		return otherwise
	}
	return ru.domain
}

// shared reports whether all sandboxes share a host name, so that a header or the path must select one.
func (ru rules) shared(name string) bool {
	if name == "localhost" || ru.public[name] {
		return true
	}
	if rest, ok := strings.CutPrefix(name, "sandbox."); ok && rest != "" {
		return true
	}
	_, err := netip.ParseAddr(name)
	return err == nil
}

// fromLabel parses <port>-<id>[-anything].<domain>. It returns false for a name of another form, and ErrInvalid for an invalid port or ID.
func (ru rules) fromLabel(name, path string) (target, bool, error) {
	first, domain, ok := strings.Cut(name, ".")
	if !ok || domain == "" || (ru.domain != "" && domain != ru.domain) {
		return target{}, false, nil
	}
	portText, rest, ok := strings.Cut(first, "-")
	if !ok || !digits(portText) {
		return target{}, false, nil
	}
	idText, _, _ := strings.Cut(rest, "-")
	port, err := parsePort(portText)
	if err != nil {
		return target{}, false, err
	}
	id, err := types.ParseSandboxID(idText)
	if err != nil {
		return target{}, false, err
	}
	return target{form: formHost, id: id, port: port, path: path}, true, nil
}

// fromHeaders parses the routing headers. It returns false if neither is set.
func fromHeaders(h head) (target, bool, error) {
	idText, err := single(headerSandboxID, h.ids)
	if err != nil {
		return target{}, false, err
	}
	portText, err := single(headerSandboxPort, h.ports)
	if err != nil {
		return target{}, false, err
	}
	if idText == "" && portText == "" {
		return target{}, false, nil
	}
	if idText == "" {
		return target{}, false, errdefs.Invalidf("header %s is required with %s", headerSandboxID, headerSandboxPort)
	}
	t := target{form: formHeader, port: GuestAgentPort, path: h.path}
	if portText != "" {
		if t.port, err = parsePort(portText); err != nil {
			return target{}, false, err
		}
	}
	if t.id, err = parseLongID(idText); err != nil {
		return target{}, false, err
	}
	return t, true, nil
}

// single returns the value of a header that must not be repeated. With two values, two parsers could select different sandboxes.
func single(name string, values []string) (string, error) {
	switch len(values) {
	case 0:
		return "", nil
	case 1:
		return values[0], nil
	}
	return "", errdefs.Invalidf("header %s is sent %d times: expected once", name, len(values))
}

// fromPath parses /sandbox/<id>/<port>/... It returns false for other paths.
func fromPath(path string) (target, bool, error) {
	rest, ok := strings.CutPrefix(path, "/sandbox/")
	if !ok {
		return target{}, false, nil
	}
	idText, rest, _ := strings.Cut(rest, "/")
	portText, _, _ := strings.Cut(rest, "/")
	id, err := parseLongID(idText)
	if err != nil {
		return target{}, false, err
	}
	port, err := parsePort(portText)
	if err != nil {
		return target{}, false, err
	}
	prefix := path[:len("/sandbox/")+len(idText)+len("/")+len(portText)]
	t := target{form: formPath, id: id, port: port, prefix: prefix, path: path[len(prefix):]}
	if t.path == "" {
		t.path = "/"
	}
	return t, true, nil
}

// fromSignature parses a signed file URL, which identifies its sandbox only through the signing token.
func fromSignature(h head) (target, error) {
	s, err := signedOf(h)
	if err != nil {
		return target{}, err
	}
	return target{form: formSignature, port: GuestAgentPort, path: h.path, signed: s}, nil
}

// signedOf parses the query of a signed file URL.
func signedOf(h head) (types.SignedURL, error) {
	q, err := url.ParseQuery(h.query)
	if err != nil || q.Get("signature") == "" {
		return types.SignedURL{}, errdefs.Invalidf("/files without a sandbox: send %s, or use a signed URL, whose signature identifies the sandbox", headerSandboxID)
	}
	s := types.SignedURL{Path: q.Get("path"), Operation: "read", User: q.Get("username"), Signature: q.Get("signature"), Expiration: q.Get("signature_expiration")}
	method := h.method
	if h.preflightMethod != "" {
		method = h.preflightMethod
	}
	if method != http.MethodGet && method != http.MethodHead {
		s.Operation = "write"
	}
	if len(s.Signature) > maxSignature || len(s.Path)+len(s.User)+len(s.Expiration) > maxSignedField {
		return types.SignedURL{}, errdefs.Invalidf("signed URL: the signature may have %d bytes and the other fields %d", maxSignature, maxSignedField)
	}
	return s, nil
}

// parseLongID parses a sandbox ID with an optional "-" and client ID, as old clients send it.
func parseLongID(s string) (types.SandboxID, error) {
	short, client, long := strings.Cut(s, "-")
	if long {
		if _, err := types.ParseSandboxID(client); err != nil {
			return "", errdefs.Invalidf("sandbox id %.80q: expected characters of a-z and 0-9", s)
		}
	}
	return types.ParseSandboxID(short)
}

// parsePort parses a TCP port.
func parsePort(s string) (uint16, error) {
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 || len(s) > 5 {
		return 0, errdefs.Invalidf("port %.20q: expected a number from 1 to 65535", s)
	}
	return uint16(n), nil
}

func digits(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

// hostname normalizes a Host value: lower case, without port, brackets or trailing dot.
func hostname(host string) string {
	if in, ok := strings.CutPrefix(host, "["); ok {
		host, _, _ = strings.Cut(in, "]")
	} else if strings.Count(host, ":") == 1 {
		host, _, _ = strings.Cut(host, ":")
	}
	return strings.ToLower(strings.TrimSuffix(host, "."))
}
