package types

import (
	"time"
)

// Injection is what the egress filter adds to a sandbox's traffic. It is confidential: only servers store it. Values are immutable.
type Injection struct {
	// Headers has the headers of HTTPS requests, by host pattern and then by name. Values can have placeholders.
	Headers map[string]map[string]string `json:"headers,omitempty"`
	Proxy   EgressProxy                  `json:"proxy,omitzero"`
}

// IsZero reports whether there is nothing to add.
func (in Injection) IsZero() bool { return len(in.Headers) == 0 && in.Proxy == EgressProxy{} }

// EgressProxy is a SOCKS5 proxy for a sandbox's TCP connections. The zero value means none.
type EgressProxy struct {
	// Address is HOST:PORT.
	Address  string `json:"address"`
	Username string `json:"username,omitempty"`
	Password string `json:"password,omitempty"`
	// TLS encrypts the connection to the proxy. ServerName defaults to the address's host. CACert is PEM, and replaces the node's roots.
	TLS        bool   `json:"tls,omitempty"`
	ServerName string `json:"server_name,omitempty"`
	CACert     string `json:"ca_cert,omitempty"`
}

// EgressCredentialsTTL is how long a node uses EgressCredentials, and how long an identity token is valid.
const EgressCredentialsTTL = 15 * time.Minute

// EgressCredentials are an Injection with its placeholders filled in. Nodes must keep them in memory only.
type EgressCredentials struct {
	Injection Injection `json:"injection"`
	// Revision is that of the EgressRules to which they belong.
	Revision string `json:"revision"`
	// Errors explains, by host pattern, why headers could not be filled in.
	Errors map[string]string `json:"errors,omitempty"`
	// CACert and CAKey are a CA for the host patterns only, in DER. They are empty without such hosts.
	CACert []byte `json:"ca_cert,omitempty"`
	CAKey  []byte `json:"ca_key,omitempty"`
	// Expires is set by the node, so that it refers to the node's clock.
	Expires time.Time `json:"expires,omitzero"`
}
