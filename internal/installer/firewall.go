package installer

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

// openPorts lists the ports that firewalls must allow.
func (in *Installer) openPorts() []string {
	var out []string
	for _, v := range in.sessions {
		if v.facts == nil {
			continue
		}
		out = append(out, v.clientPorts()...)
		address := addressOf(v.host, v.conn.Address(), v.facts)
		cluster, store, node := in.portsOf(v)
		for _, port := range []string{cluster, node} {
			if port != "" && len(in.cfg.Inventory.Hosts) > 1 {
				out = append(out, OpenPort(v.host.Name, net.JoinHostPort(address, port), v.facts.system()))
			}
		}
		if store != "" {
			out = append(out, OpenStore(v.host.Name, net.JoinHostPort(address, store), v.facts.system()))
		}
		if v.host.Node && len(in.cfg.Inventory.Hosts) > 1 {
			out = append(out, OpenOverlay(v.host.Name+" ("+address+")", v.portOf("overlay-addr", overlayPort), v.facts.system()))
		}
	}
	if len(in.cfg.Inventory.Hosts) > 1 && slices.ContainsFunc(in.sessions, func(v *session) bool { return v.host.Node }) {
		out = append(out, OpenNames)
	}
	return out
}

// OpenNames is the rule that lets sandboxes in a network query the DNS server of their node.
const OpenNames = "each node: UDP 53 and 61053, and TCP 53, 61053, 61080 and 61443 from its sandboxes; with ufw: " + preflight.UFWAllowNames

// clientPorts lists a host's non-loopback client ports.
func (v *session) clientPorts() []string {
	var settings map[string]any
	if yaml.Unmarshal([]byte(v.settings), &settings) != nil || v.host.Node && !v.host.Server {
		return nil
	}
	var out []string
	for _, key := range []string{"api-addr", "proxy-addr", "dns-addr"} {
		text, _ := settings[key].(string)
		host, port, err := net.SplitHostPort(text)
		at, _ := netip.ParseAddr(host)
		if err != nil || at.IsLoopback() || host == "localhost" || key == "api-addr" && !v.host.Server {
			continue
		}
		whom, system := "clients", v.facts.system()
		if key == "dns-addr" {
			whom, system = "clients (also UDP)", preflight.System{} // the firewall command would open only one of the two protocols
		}
		out = append(out, opening(v.host.Name, net.JoinHostPort(addressOf(v.host, v.conn.Address(), v.facts), port), whom, system))
	}
	return out
}

// OpenPort describes a cluster port that a host's firewall must allow, with the command if the distribution has a default firewall.
func OpenPort(name, address string, s preflight.System) string {
	return opening(name, address, "the other hosts", s)
}

// OpenStore is like OpenPort, for the port on which servers replicate the store.
func OpenStore(name, address string, s preflight.System) string {
	return opening(name, address, "the other servers", s)
}

// overlayPort is the default port of overlay-addr.
const overlayPort = "3006"

// OpenOverlay is like OpenPort, for the UDP port of the overlay network.
func OpenOverlay(where, port string, s preflight.System) string {
	text := fmt.Sprintf("%s: UDP %s from the other nodes", where, port)
	if command := s.OpenPortCommand(port + "/udp"); command != "" {
		text += ": " + command
	}
	return text
}

func opening(name, address, whom string, s preflight.System) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port = address, clusterPort
	}
	text := fmt.Sprintf("%s (%s): TCP %s from %s", name, host, port, whom)
	if command := s.OpenPortCommand(port); command != "" {
		text += ": " + command
	}
	return text
}
