package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// AllTraffic is the range that stands for the whole internet in EgressRules.
const AllTraffic = "0.0.0.0/0"

// EgressRules are a sandbox's outbound rules. Allow takes precedence over Deny, and a destination that matches neither is allowed.
type EgressRules struct {
	// Allow has addresses, ranges and host names, such as example.org or *.example.org. Names apply to TCP ports 80 and 443, and require
	// AllTraffic in Deny.
	Allow []string `json:"allow,omitempty"`
	// Deny has addresses and ranges.
	Deny []string `json:"deny,omitempty"`
	// DNSServers are addresses that are also allowed while Allow has a name. An empty list that is not nil turns DNS off.
	DNSServers []string `json:"dns_servers,omitzero"`
	// Headers are injected into HTTPS requests, by host and then by name. A value can contain ${e2b.secrets.NAME} and
	// ${e2b.identity.tokens.NAME}. Proxy carries all TCP connections. Both are only in requests.
	Headers map[string]map[string]string `json:"headers,omitempty"`
	Proxy   EgressProxy                  `json:"proxy,omitzero"`
	// InjectHosts are the hosts of Headers, and Proxied means that there is a Proxy. Both are only in responses.
	InjectHosts []string `json:"inject_hosts,omitempty"`
	Proxied     bool     `json:"proxied,omitempty"`
}

// EgressProxy is a SOCKS5 proxy.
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

// EgressLists are the lists Allow and Deny of EgressRules.
type EgressLists struct {
	Allow []string `json:"allow,omitempty"`
	Deny  []string `json:"deny,omitempty"`
}

// EgressCeiling lists all that a project's sandboxes, builds and VMs may reach.
type EgressCeiling struct {
	// Allow has the syntax of EgressRules.Allow. An empty list allows nothing.
	Allow []string `json:"allow,omitempty"`
}

// EgressEntry is a line of a sandbox's egress log: a decision on a connection or a DNS query, or the end of a connection.
type EgressEntry struct {
	Time time.Time `json:"time"`
	// Protocol is dns, http or tls if the decision was by name. Otherwise it is tcp, udp, icmp or the number of the IP protocol.
	Protocol string `json:"protocol"`
	Name     string `json:"name,omitempty"`
	Address  string `json:"address,omitempty"`
	Port     int    `json:"port,omitempty"`
	// Verdict is "allowed" or "denied". Rule is the entry that decided, or empty if none matched.
	Verdict string `json:"verdict"`
	Rule    string `json:"rule,omitempty"`
	// Reason explains a denial that no rule caused, or why an allowed connection failed.
	Reason string `json:"reason,omitempty"`
	// Closed marks the second entry of an allowed connection. It has the bytes that the sandbox sent and received.
	Closed        bool  `json:"closed,omitempty"`
	SentBytes     int64 `json:"sent_bytes,omitempty"`
	ReceivedBytes int64 `json:"received_bytes,omitempty"`
	// Skipped is the number of entries before this one that the log's rate limit dropped.
	Skipped int64 `json:"skipped,omitempty"`
}

// SetSandboxEgress replaces a running sandbox's outbound rules, and resets the connections that they deny. Empty rules give the sandbox
// internet access.
func (c *Client) SetSandboxEgress(ctx context.Context, id string, rules EgressRules) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPut, "/v1/sandboxes/"+url.PathEscape(id)+"/egress", rules, &out)
	return out, err
}

// GetSandboxEgressLog returns up to limit entries of a sandbox's egress log after the given time, oldest first. A limit of 0 means 1000.
func (c *Client) GetSandboxEgressLog(ctx context.Context, id string, after time.Time, limit int) ([]EgressEntry, error) {
	q := url.Values{"after": {formatTime(after)}, "limit": {formatInt(int64(limit))}}
	return get[[]EgressEntry](ctx, c, withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/egress/log", q))
}

// AddSandboxEgress adds entries to a running sandbox's outbound rules. Its injected headers and its proxy stay.
func (c *Client) AddSandboxEgress(ctx context.Context, id string, more EgressLists) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPatch, "/v1/sandboxes/"+url.PathEscape(id)+"/egress", more, &out)
	return out, err
}

// SetVMEgress replaces a VM's outbound rules. Empty lists give it internet access.
func (c *Client) SetVMEgress(ctx context.Context, name string, rules EgressLists) (VM, error) {
	var out VM
	_, err := c.call(ctx, http.MethodPut, "/v1/vms/"+url.PathEscape(name)+"/egress", rules, &out)
	return out, err
}

// SetEgressCeiling sets a project's outbound ceiling, and applies it to the project's sandboxes and VMs.
func (c *Client) SetEgressCeiling(ctx context.Context, project string, ceiling EgressCeiling) error {
	_, err := c.call(ctx, http.MethodPut, "/v1/projects/"+url.PathEscape(project)+"/egress", ceiling, nil)
	return err
}

// DeleteEgressCeiling removes a project's outbound ceiling. Sandboxes and VMs retain their rules.
func (c *Client) DeleteEgressCeiling(ctx context.Context, project string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/projects/"+url.PathEscape(project)+"/egress", nil, nil)
	return err
}
