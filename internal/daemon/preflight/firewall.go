package preflight

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// The ports on which a node serves its sandboxes: the DNS server for networks, and the egress filter.
const (
	guestUDPPorts = "53,61053"
	guestTCPPorts = "53,61053,61080,61443"
)

// UFWAllowNames is the ufw command that lets sandboxes reach the DNS server and the egress filter of their node.
const UFWAllowNames = "ufw allow in on " + guestLinks + "+ to any port " + guestUDPPorts + " proto udp && " +
	"ufw allow in on " + guestLinks + "+ to any port " + guestTCPPorts + " proto tcp"

// flow is traffic that Cloister needs, with the rules that allow it.
type flow struct {
	hook    string
	packets []packet
	// effect completes the sentence "FIREWALL drops ...".
	effect string
	// nft and iptables are the conditions of the rules to insert. ufw is a command, and firewalld an option of firewall-cmd.
	nft, iptables  []string
	ufw, firewalld string
}

// guestFlows returns the traffic of sandboxes.
func guestFlows(guests netip.Prefix) []flow {
	const (
		agentPort = 49983
		links     = `"` + guestLinks + `*"`
		plus      = guestLinks + "+"
		trust     = "--zone=trusted --add-interface=" + plus
	)
	link, address := linkName(guestLinks+"abc123000001"), guests.Addr().Next().AsSlice()
	from := func(p packet) packet {
		return p.with(fieldIn, link).with(fieldInIndex, hostOrder(0)).with(fieldSource, address)
	}
	to := func(p packet) packet { return p.with(fieldOut, link).with(fieldDestination, address) }
	return []flow{{
		hook: hookForward, effect: "forwarded packets: sandboxes cannot reach the internet or each other",
		packets:  []packet{from(newPacket(unix.IPPROTO_TCP, 443)), to(newPacket(unix.IPPROTO_TCP, 40000)).with(fieldState, hostOrder(stateEstablished))},
		nft:      []string{"iifname " + links, "oifname " + links + " ct state established,related"},
		iptables: []string{"-i " + plus, "-o " + plus + " -m conntrack --ctstate RELATED,ESTABLISHED"},
		ufw:      "ufw route allow in on " + plus, firewalld: trust,
	}, {
		hook: hookInput, effect: "DNS queries or redirected connections of sandboxes to this host: sandboxes in a network or with outbound rules cannot resolve names or reach them",
		packets: []packet{
			from(newPacket(unix.IPPROTO_UDP, 53)), from(newPacket(unix.IPPROTO_TCP, 53)),
			from(newPacket(unix.IPPROTO_UDP, guestnet.FilterDNSPort)), from(newPacket(unix.IPPROTO_TCP, guestnet.FilterDNSPort)),
			from(newPacket(unix.IPPROTO_TCP, guestnet.FilterHTTPPort)), from(newPacket(unix.IPPROTO_TCP, guestnet.FilterTLSPort)),
		},
		nft:      []string{"iifname " + links + " udp dport { " + guestUDPPorts + " }", "iifname " + links + " tcp dport { " + guestTCPPorts + " }"},
		iptables: []string{"-i " + plus + " -p udp -m multiport --dports " + guestUDPPorts, "-i " + plus + " -p tcp -m multiport --dports " + guestTCPPorts},
		ufw:      UFWAllowNames, firewalld: trust,
	}, {
		hook: hookOutput, effect: "connections from this host to sandboxes: sandboxes cannot start",
		packets: []packet{to(newPacket(unix.IPPROTO_TCP, agentPort))},
		nft:     []string{"oifname " + links}, iptables: []string{"-o " + plus}, ufw: "ufw allow out on " + plus, firewalld: trust,
	}}
}

func checkFirewalls(ctx context.Context, s Settings) []Finding {
	walls, err := gatherFirewalls()
	if legacy := gatherLegacy(ctx); legacy != nil {
		walls = append(walls, legacy)
	}
	exemptFromDocker(walls, &s)
	boot := gatherBootRules()
	boot.dockerDropIn = boot.dockerDropIn || s.DockerForwarding // the node does the drop-in's work
	return append(evalFirewalls(walls, s.Range, boot, err), evalIncoming(walls, &s, gatherUplinks(), boot)...)
}

func evalFirewalls(walls []*firewall, guests netip.Prefix, boot bootRules, err error) []Finding {
	const check = "firewall"
	if err != nil {
		return []Finding{warn(check, fmt.Sprintf("cannot read the firewall rules: %v", err), "run as root, on a kernel with nftables")}
	}
	var out []Finding
	flows := guestFlows(guests)
	for _, w := range walls {
		for _, f := range flows {
			for _, c := range w.base {
				if c.hook == f.hook && slices.ContainsFunc(f.packets, func(p packet) bool { return w.drops(c, p, false) }) {
					out = append(out, warn(check, w.describe()+" drops "+f.effect, w.remedy(c, f, boot)))
				}
			}
		}
	}
	if len(out) > 0 {
		return out
	}
	const fine = "no other firewall drops the sandboxes' packets"
	if i := slices.IndexFunc(walls, (*firewall).onlyDocker); i >= 0 && !boot.dockerDropIn {
		return []Finding{hint(check, fine+", but Docker may drop them after a reboot", walls[i].remedy(baseChain{hookForward, hookForward, true}, flows[0], boot))}
	}
	return []Finding{ok(check, fine)}
}

// uplink is an address on which other hosts may reach this one.
type uplink struct {
	name    string
	index   int
	address net.IP
}

func gatherUplinks() []uplink {
	var out []uplink
	links, _ := net.Interfaces() // without any, evalIncoming assumes one
	for _, l := range links {
		if IsGuestLink(l.Name) {
			continue
		}
		addresses, _ := l.Addrs() // the interface may be gone
		for _, a := range addresses {
			if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
				out = append(out, uplink{l.Name, l.Index, n.IP.To4()})
			}
		}
	}
	return out
}

// evalIncoming lists the cluster's ports, and reports those that a firewall of this host closes to all other hosts.
func evalIncoming(walls []*firewall, s *Settings, uplinks []uplink, boot bootRules) []Finding {
	const check = "cluster ports"
	if len(s.Incoming) == 0 {
		return nil
	}
	text := "in a cluster, firewalls must allow " + strings.Join(s.Incoming, ", ")
	var out []Finding
	for _, w := range walls {
		for _, c := range w.base {
			closed := slices.DeleteFunc(slices.Clone(s.Incoming), func(port string) bool { return c.hook != hookInput || w.admitsPort(c, port, uplinks) })
			if len(closed) > 0 {
				found := hint(check, text+"; "+w.describe()+" drops "+strings.Join(closed, ", "), w.remedy(c, portsFlow(closed), boot))
				if s.Clustered {
					found.Level = LevelWarn
				}
				out = append(out, found)
			}
		}
	}
	if len(out) == 0 {
		return []Finding{ok(check, text)}
	}
	return out
}

// admitsPort reports whether some host may connect to a port, written as in 3006/udp.
func (w *firewall) admitsPort(c baseChain, port string, uplinks []uplink) bool {
	number, protocol, _ := strings.Cut(port, "/")
	if len(uplinks) == 0 {
		uplinks = []uplink{{name: "eth0"}}
	}
	return slices.ContainsFunc(uplinks, func(u uplink) bool {
		p := newPacket(protocolNumber(protocol), portNumber(number)).with(fieldIn, linkName(u.name)).with(fieldDestination, u.address)
		return !w.drops(c, p.with(fieldInIndex, hostOrder(uint32(u.index))), true) //nolint:gosec // an interface index
	})
}

func portsFlow(ports []string) flow {
	f := flow{ufw: "ufw allow " + strings.Join(ports, " && ufw allow "), firewalld: "--add-port=" + strings.Join(ports, " --add-port=")}
	for _, port := range ports {
		number, protocol, _ := strings.Cut(port, "/")
		f.nft, f.iptables = append(f.nft, protocol+" dport "+number), append(f.iptables, "-p "+protocol+" --dport "+number)
	}
	return f
}
