package installer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// conflicts returns the identity conflicts that prevent an installation, by host. A conflict of the contact, server, blocks all hosts.
func conflicts(v *inventory.Inventory, facts map[string]*Facts, server string) map[string]string {
	out := make(map[string]string)
	s := facts[server]
	for i := range v.Hosts {
		m := &v.Hosts[i]
		f := facts[m.Name]
		if f == nil {
			if m.Server && s != nil && !s.hasStore() {
				out[server] = fmt.Sprintf("server %s was not inspected, and may have the cluster's data: fix that host, or delete it from the inventory", m.Name)
			}
			continue
		}
		for j := range v.Hosts[:i] {
			noteDuplicate(out, v.Hosts[j].Name, m.Name, facts)
		}
		switch {
		case s == nil:
		case m.Server && m.Name != server && diverged(s, f):
			out[server] = fmt.Sprintf("%s and %s have separate copies of a cluster's data: start the current servers, and stop the outdated ones with "+
				"`cloister down`; an outdated single server needs `cloister reset --force`, which also deletes its node's data", server, m.Name)
		case f.ClusterID == "":
		case slices.ContainsFunc(s.Findings, func(f preflight.Finding) bool { return f.Check == "data directory" }): // the real cause
		case !s.hasStore():
			out[server] = cmp.Or(out[server], fmt.Sprintf("%s is a member of cluster %.8s, whose server is not on %s: restore a backup on %[3]s, or run `cloister reset --force` on each member to start a new cluster",
				m.Name, f.ClusterID, server))
		case s.ClusterID != "" && s.ClusterID != f.ClusterID:
			out[m.Name] = otherCluster(f.ClusterID, server, s.ClusterID)
		}
	}
	return out
}

// diverged reports whether a server's data may be a valid alternative to the contact's, as after a restore.
func diverged(contact, f *Facts) bool {
	switch {
	case !f.hasStore(), f.ClusterID != "" && contact.ClusterID != "" && f.ClusterID != contact.ClusterID:
		return false
	case !f.replicated():
		return true
	case !contact.serves():
		return !contact.replicated()
	}
	return f.serves() && !contact.lists(f)
}

func otherCluster(member, server, cluster string) string {
	return fmt.Sprintf("is a member of cluster %.8s, but %s is the server of cluster %.8s: restore a backup on %[2]s, or run `cloister reset --force` on this host",
		member, server, cluster)
}

// noteDuplicate rejects two entries of the inventory that are one host, and a host that is a copy of another.
func noteDuplicate(out map[string]string, first, second string, facts map[string]*Facts) {
	a, b := facts[first], facts[second]
	switch {
	case a == nil || second == first+proxySuffix:
	case a.Instance != "" && a.Instance == b.Instance && ownAddresses(a) == ownAddresses(b):
		if !strings.HasSuffix(first, proxySuffix) && !strings.HasSuffix(second, proxySuffix) {
			out[first] = fmt.Sprintf("%s and %s are one host: list it once", first, second)
			out[second] = out[first]
		}
	case a.ID != "" && a.ID == b.ID:
		copied := second
		if b.Name == second {
			copied = first
		}
		out[copied] = fmt.Sprintf("%s and %s have the same identity, %s, as after a VM was cloned: run `cloister leave` on %s while the other is connected",
			first, second, a.ID, copied)
	}
}

func ownAddresses(f *Facts) string {
	var all []string
	for _, p := range f.Addresses {
		if !p.Addr().IsLinkLocalUnicast() {
			all = append(all, p.Addr().String())
		}
	}
	return strings.Join(all, ", ")
}
