package injection

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// E2B's limits, except for the sizes of a token's name and audience.
const (
	maxHosts          = 10
	maxHostBytes      = 128
	maxHeaders        = 20
	maxHeaderName     = 64
	maxHeaderValue    = 2048
	maxSecretsPerHost = 32
	maxProxyLogin     = 255
	maxProxyCA        = 8192
	maxTokens         = 5
	maxTokenName      = 128
	maxAudience       = 1024
)

// Spec is a validated injection with the sandbox's identity tokens. The zero value has neither.
type Spec struct {
	in types.Injection
	// tokens has the audience of each identity token, by name.
	tokens map[string]string
}

// Prepare validates an injection and the identity tokens that it may use. Errors: ErrInvalid; ErrUnsupported on a node.
func (m *Manager) Prepare(ctx context.Context, in types.Injection, tokens map[string]string) (Spec, error) {
	if in.IsZero() && len(tokens) == 0 {
		return Spec{}, nil
	}
	if m.cfg.Store == nil {
		return Spec{}, errNoServer()
	}
	if len(in.Headers) > maxHosts {
		return Spec{}, errdefs.Invalidf("%d hosts with injected headers: the limit is %d", len(in.Headers), maxHosts)
	}
	s := Spec{in: types.Injection{Headers: make(map[string]map[string]string), Proxy: in.Proxy}, tokens: tokens}
	for host, headers := range in.Headers {
		pattern, ok := types.ParseHostPattern(host)
		if _, duplicate := s.in.Headers[pattern]; duplicate {
			return Spec{}, errdefs.Invalidf("host %s for injected headers is given twice", pattern)
		}
		if !ok || pattern == "*" || len(host) > maxHostBytes {
			return Spec{}, errdefs.Invalidf("invalid host %.140q for injected headers: expected a name of up to %d characters, such as api.example.org or *.example.org", host, maxHostBytes)
		}
		if err := checkHeaders(headers, tokens); err != nil {
			return Spec{}, fmt.Errorf("headers for %s: %w", pattern, err)
		}
		s.in.Headers[pattern] = headers
	}
	return s, cmp.Or(checkTokens(tokens), m.checkProxy(ctx, &in.Proxy))
}

func errNoServer() error {
	return errdefs.Unsupportedf("header injection, egress proxies and identity tokens need a server: send the request to the server")
}

// Apply returns outbound rules with a new revision of the injection. internet is the sandbox's access if rules is nil.
func (s *Spec) Apply(rules *types.EgressRules, internet bool) *types.EgressRules {
	if s.in.IsZero() {
		return rules
	}
	var out types.EgressRules
	if rules != nil {
		out = *rules
	} else if !internet {
		out.Deny = []string{types.AllTraffic}
	}
	out.InjectHosts, out.Proxied, out.Revision = injectHosts(&s.in), s.in.Proxy.Address != "", rand.Text()
	return &out
}

// injectHosts returns the hosts that the filter decrypts.
func injectHosts(in *types.Injection) []string { return slices.Sorted(maps.Keys(in.Headers)) }

func checkTokens(tokens map[string]string) error {
	if len(tokens) > maxTokens {
		return errdefs.Invalidf("%d identity tokens: the limit is %d", len(tokens), maxTokens)
	}
	for name, audience := range tokens {
		if !validTokenName(name) || audience == "" || len(audience) > maxAudience {
			return errdefs.Invalidf("identity token %.140q: expected a name of 1 to %d bytes without braces, and an audience of 1 to %d bytes", name, maxTokenName, maxAudience)
		}
	}
	return nil
}

func checkHeaders(headers, tokens map[string]string) error {
	if len(headers) > maxHeaders {
		return errdefs.Invalidf("%d headers: the limit is %d", len(headers), maxHeaders)
	}
	seen, used := make(map[string]bool), make(map[string]bool)
	check := func(p placeholder) (string, error) {
		if p.secret != "" {
			used[p.secret] = true
		} else if _, ok := tokens[p.token]; !ok {
			return "", errdefs.Invalidf("the sandbox has no identity token %q: tokens are defined at creation", p.token)
		}
		return "", nil
	}
	for name, value := range headers {
		lower := strings.ToLower(name)
		switch {
		case !httpguts.ValidHeaderFieldName(name) || len(name) > maxHeaderName || seen[lower]:
			return errdefs.Invalidf("invalid header name %.80q: expected a unique name of up to %d bytes", name, maxHeaderName)
		case slices.Contains([]string{"host", "content-length", "transfer-encoding", "connection", "upgrade", "te", "trailer"}, lower):
			return errdefs.Invalidf("header %s cannot be injected: it controls the routing or framing of a request", name)
		case !httpguts.ValidHeaderFieldValue(value) || len(value) > maxHeaderValue:
			return errdefs.Invalidf("invalid value of header %s: expected up to %d bytes without control characters", name, maxHeaderValue)
		}
		seen[lower] = true
		if _, err := expand(value, check); err != nil {
			return fmt.Errorf("header %s: %w", name, err)
		}
	}
	if len(used) > maxSecretsPerHost {
		return errdefs.Invalidf("%d secrets: the limit is %d per host", len(used), maxSecretsPerHost)
	}
	return nil
}

func (m *Manager) checkProxy(ctx context.Context, p *types.EgressProxy) error {
	switch {
	case *p == types.EgressProxy{}:
		return nil
	case p.Password != "" && p.Username == "":
		return errdefs.Invalidf("the egress proxy has a password but no username")
	case max(len(p.Username), len(p.Password), len(p.ServerName)) > maxProxyLogin:
		return errdefs.Invalidf("the egress proxy's username, password and server name can each have up to %d bytes", maxProxyLogin)
	case !p.TLS && p.ServerName+p.CACert != "":
		return errdefs.Invalidf("the egress proxy has a server name or a CA certificate, but TLS is not enabled")
	case len(p.CACert) > maxProxyCA || p.CACert != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(p.CACert)):
		return errdefs.Invalidf("invalid CA certificate of the egress proxy: expected up to %d bytes of PEM", maxProxyCA)
	}
	return m.checkProxyAddress(ctx, p.Address)
}

// checkProxyAddress reports mistakes early. The node checks the address again at each connection.
func (m *Manager) checkProxyAddress(ctx context.Context, address string) error {
	host, portText, _ := net.SplitHostPort(address) // both are empty after an error
	literal, _ := netip.ParseAddr(host)
	name, isName := types.ParseHostName(host)
	if port, err := strconv.ParseUint(portText, 10, 16); err != nil || port == 0 || !isName && !literal.Is4() {
		return errdefs.Invalidf("invalid address of the egress proxy: expected HOST:PORT, with a name or an IPv4 address")
	}
	found := []netip.Addr{literal}
	if isName {
		ctx, cancel := context.WithTimeout(ctx, m.cluster.Limits.CallDeadline)
		defer cancel()
		found, _ = m.cfg.Lookup(ctx, "ip4", name+".") // one message for both cases, so that it reveals no internal names
	}
	if len(found) == 0 || slices.ContainsFunc(found, m.cfg.Outbound.Blocks) {
		return errdefs.Invalidf("egress proxy %s does not resolve, or is in a network that is closed to sandboxes", address)
	}
	return nil
}
