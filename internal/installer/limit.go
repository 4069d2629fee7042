package installer

import (
	"fmt"
	"path"
	"slices"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// limited returns the names of the hosts that match patterns such as node1 or node*, or all names if there are no patterns. A pattern
// without a match is an error.
func limited(v *inventory.Inventory, patterns []string) (map[string]bool, error) {
	out := make(map[string]bool)
	for i := range v.Hosts {
		if len(patterns) == 0 {
			out[v.Hosts[i].Name] = true
		}
	}
	for _, pattern := range patterns {
		found := false
		for i := range v.Hosts {
			name := v.Hosts[i].Name
			means, err := path.Match(pattern, name)
			if err != nil {
				return nil, fmt.Errorf("limit %.80q: expected host names or patterns, such as node1 or node*", pattern)
			}
			if means || name == pattern {
				found, out[name] = true, true
			}
		}
		if !found {
			return nil, fmt.Errorf("limit %.80q: no host in %s matches", pattern, v.File)
		}
	}
	return out, nil
}

// narrow restricts a plan to the hosts of the limit. A limited run never removes members from the cluster.
func (in *Installer) narrow(p *Plan) {
	if len(in.cfg.Limit) == 0 {
		return
	}
	p.Gone = nil
	for _, w := range p.Refused() {
		if v := in.find(w.Host); v != nil && v.readOnly { // the selected hosts may wait for it
			p.Notes = append(p.Notes, fmt.Sprintf("%s, outside the limit: %s", w.Host, w.Refused))
		}
	}
	p.Hosts = slices.DeleteFunc(p.Hosts, func(w HostPlan) bool {
		v := in.find(w.Host)
		return v == nil || v.readOnly
	})
}
