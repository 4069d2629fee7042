package types

import (
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// AgentPort is the port of the guest agent in each sandbox.
const AgentPort = 49983

// InterpreterPort is the port of the code interpreter in each sandbox.
const InterpreterPort = 49999

// DockerMirrorPort is the loopback port at which the guest agent relays the node's registry mirror.
const DockerMirrorPort = 49981

// PrivilegedPorts returns the guest's ports whose servers run code for whoever has the guest agent's token. Forks, snapshots and former
// nodes know that token, so only a proxy may reach these ports, and it passes on no token that it has not verified.
func PrivilegedPorts() []uint16 { return []uint16{AgentPort, InterpreterPort} }

// IsPrivilegedPort reports whether a port is one of PrivilegedPorts.
func IsPrivilegedPort(port uint16) bool { return slices.Contains(PrivilegedPorts(), port) }

// Ports configures how the proxy reaches a sandbox's ports, except AgentPort. Values are comparable.
type Ports struct {
	// Closed means that a request needs the sandbox's traffic token.
	Closed bool `json:"closed,omitempty"`
	// Host overrides the Host header that servers in the sandbox receive. It may contain HostPort. Empty passes the client's header.
	Host string `json:"host,omitempty"`
	// HTTPS are the ports whose servers use TLS.
	HTTPS PortSet `json:"https,omitempty"`
}

// HostPort is the placeholder for the port in Ports.Host.
const HostPort = "${PORT}"

// HostFor returns the Host header for a request to port, given the header that the client sent.
func (p *Ports) HostFor(port uint16, sent string) string {
	if p.Host == "" || port == AgentPort {
		return sent
	}
	return strings.ReplaceAll(p.Host, HostPort, strconv.Itoa(int(port)))
}

const maxHost = 253 + len(":") + len(HostPort)

// Check validates the configuration. Errors: ErrInvalid.
func (p *Ports) Check() error {
	if _, err := NewPortSet(p.HTTPS.All()); err != nil {
		return err
	}
	host := strings.ReplaceAll(p.Host, HostPort, "1")
	if name, port, with := strings.Cut(host, ":"); with {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			host = "" // rejected below
		} else {
			host = name
		}
	}
	if p.Host != "" && (host == "" || len(p.Host) > maxHost || strings.Trim(strings.ToLower(host), idAlphabet+"-._") != "") {
		return errdefs.Invalidf("host %.80q: expected a host name, with a port or without, as in localhost:%s", p.Host, HostPort)
	}
	return nil
}

// PortSet is a set of TCP ports, stored as a sorted, comma-separated list.
type PortSet string

// maxPorts is E2B's limit on the size of a PortSet.
const maxPorts = 128

// NewPortSet returns the set of the given ports. Errors: ErrInvalid for a port that is out of range, listed twice, or AgentPort.
func NewPortSet[T int64 | uint16](ports []T) (PortSet, error) {
	if len(ports) > maxPorts {
		return "", errdefs.Invalidf("%d ports: expected at most %d", len(ports), maxPorts)
	}
	sorted := slices.Sorted(slices.Values(ports))
	text := make([]string, 0, len(sorted))
	for i, port := range sorted {
		n := int64(port)
		switch {
		case n < 1 || n > 65535:
			return "", errdefs.Invalidf("port %d: expected 1 to 65535", n)
		case n == AgentPort:
			return "", errdefs.Invalidf("port %d belongs to the guest agent, which uses plain HTTP: remove it", n)
		case i > 0 && port == sorted[i-1]:
			return "", errdefs.Invalidf("port %d is listed twice", n)
		}
		text = append(text, strconv.FormatInt(n, 10))
	}
	return PortSet(strings.Join(text, ",")), nil
}

// Has reports whether the set contains a port.
func (s PortSet) Has(port uint16) bool {
	return s != "" && slices.Contains(s.All(), port)
}

// All returns the ports in order, skipping malformed entries.
func (s PortSet) All() []uint16 {
	var all []uint16
	for text := range strings.SplitSeq(string(s), ",") {
		if n, err := strconv.ParseUint(text, 10, 16); err == nil {
			all = append(all, uint16(n))
		}
	}
	return all
}
