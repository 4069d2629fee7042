package egress

import (
	"context"
	"net/netip"
)

// SetResolvers replaces the upstream DNS servers in the firewall, the networks and the filter.
func (n *Node) SetResolvers(ctx context.Context, servers []netip.Addr) error {
	if err := n.Node.SetResolvers(servers); err != nil {
		return err
	}
	s := n.filter
	s.opMu.Lock()
	defer s.opMu.Unlock()
	s.cfg.Settings.Resolvers = servers
	s.send(ctx, &request{Reset: &state{Settings: s.cfg.Settings, Guests: s.all()}}) // or else the next process gets them
	return nil
}
