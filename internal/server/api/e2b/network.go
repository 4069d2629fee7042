package e2b

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/injection"
)

// outbound is the part of the network configuration that can change while a sandbox runs.
type outbound struct {
	AllowOut    []string              `json:"allowOut,omitempty"`
	DenyOut     []string              `json:"denyOut,omitempty"`
	Rules       map[string][]ruleWire `json:"rules,omitempty"`
	EgressProxy *proxyWire            `json:"egressProxy,omitempty"`
	DNSServers  []string              `json:"dnsServers,omitzero"`
}

type ruleWire struct {
	Transform struct {
		Headers map[string]string `json:"headers"`
		Body    struct {
			ResolveSecrets []string `json:"resolveSecrets"`
		} `json:"body,omitzero"`
	} `json:"transform,omitzero"`
}

type proxyWire struct {
	Address  string       `json:"address"`
	Username string       `json:"username,omitempty"`
	Password string       `json:"password,omitempty"`
	TLS      proxyTLSWire `json:"tls,omitzero"`
}

type proxyTLSWire struct {
	Enabled    bool   `json:"enabled"`
	ServerName string `json:"serverName,omitempty"`
	CACert     string `json:"caCert,omitempty"`
}

type iamWire struct {
	Tokens map[string]struct {
		Audience  string `json:"audience"`
		TokenType string `json:"tokenType"`
	} `json:"tokens"`
}

type networkBody struct {
	outbound
	AllowInternetAccess *bool `json:"allow_internet_access"`
}

// updateNetwork replaces the outbound rules. It clears whatever the request omits.
func (h *sandboxHandler) updateNetwork(w http.ResponseWriter, r *http.Request) error {
	var body networkBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	internet := body.AllowInternetAccess == nil || *body.AllowInternetAccess
	if !internet && len(body.DenyOut) == 0 {
		body.DenyOut = []string{types.AllTraffic}
	}
	rules, in, err := body.parse(internet)
	if err != nil {
		return err
	}
	if err := httpio.CallerOf(r).CheckSecrets(injection.SecretsOf(in)); err != nil {
		return err
	}
	if _, err := h.sandboxes.SetEgress(r.Context(), id, rules, in); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// parse converts the settings.
func (o *outbound) parse(internet bool) (rules *types.EgressRules, in types.Injection, err error) {
	if rules, err = types.NewEgressRules(o.AllowOut, o.DenyOut, internet); err != nil {
		return nil, in, err
	}
	in.Headers = make(map[string]map[string]string, len(o.Rules))
	for host, list := range o.Rules {
		if len(list) > 1 {
			return nil, in, errdefs.Invalidf("network.rules has %d rules for %.140q: the limit is 1 per host", len(list), host)
		}
		if in.Headers[host] = nil; len(list) == 1 { // a host without headers still hides a wildcard
			if len(list[0].Transform.Body.ResolveSecrets) > 0 {
				return nil, in, notSupported("transform.body.resolveSecrets in network.rules")
			}
			in.Headers[host] = list[0].Transform.Headers
		}
	}
	if p := o.EgressProxy; p != nil {
		if p.Address == "" {
			return nil, in, errdefs.Invalidf("network.egressProxy.address is missing: expected HOST:PORT")
		}
		in.Proxy = types.EgressProxy{Address: p.Address, Username: p.Username, Password: p.Password, TLS: p.TLS.Enabled, ServerName: p.TLS.ServerName, CACert: p.TLS.CACert}
	}
	rules, err = rules.WithDNSServers(o.DNSServers)
	return rules, in, err
}

// show adds an injection to a response. Header values can be credentials, so only callers who may use the sandbox get the details.
func (o *outbound) show(in types.Injection, details bool) {
	o.Rules = make(map[string][]ruleWire, len(in.Headers))
	for host, headers := range in.Headers {
		o.Rules[host] = make([]ruleWire, 1)
		if details {
			o.Rules[host][0].Transform.Headers = headers
		}
	}
	if p := in.Proxy; p.Address != "" {
		o.EgressProxy = &proxyWire{Address: p.Address, TLS: proxyTLSWire{Enabled: p.TLS, ServerName: p.ServerName}}
		if details {
			o.EgressProxy.Username = p.Username
		}
	}
}

// audiences returns the audience of each token, by name.
func (i *iamWire) audiences() (map[string]string, error) {
	const tokenType = "JWT-SVID"
	out := make(map[string]string, len(i.Tokens))
	for name, token := range i.Tokens {
		if token.TokenType != tokenType {
			return nil, errdefs.Invalidf("iam token %.140q has the tokenType %.40q: expected %s", name, token.TokenType, tokenType)
		}
		out[name] = token.Audience
	}
	return out, nil
}
