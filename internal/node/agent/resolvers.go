package agent

import "net/netip"

// resolvers returns the node's current DNS servers.
func (gs *guests) resolvers() []netip.Addr {
	if gs.cfg.Resolvers == nil {
		return nil
	}
	return gs.cfg.Resolvers()
}

// setResolvers records the DNS servers that the guest has received, if any. The next change of state writes them to the journal.
func (in *instance) setResolvers(servers []netip.Addr) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(servers) > 0 {
		in.rec.Resolvers = servers
	}
}

func resolversToWire(servers []netip.Addr) []string {
	out := make([]string, len(servers))
	for i, a := range servers {
		out[i] = a.String()
	}
	return out
}

func resolversFromWire(texts []string) (servers []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			servers = append(servers, a)
		}
	}
	return servers
}
