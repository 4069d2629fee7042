package installer

import (
	"slices"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// hasStore reports whether a host has the data of a cluster, and has not been removed from it.
func (f *Facts) hasStore() bool { return f.Role == RoleServer && !f.Removed }

// replicated reports whether a host is or was one of several servers.
func (f *Facts) replicated() bool { return f.Role == RoleServer && f.ID != "" }

// serves reports whether a server's API works, so that its Members are complete.
func (f *Facts) serves() bool {
	return len(f.Members) > 0 || f.ClusterID != "" && f.hasStore() && !f.replicated()
}

// lists reports whether a host is a member of this server's cluster. A server's proxy has the server's ID, and does not count as the server.
func (f *Facts) lists(host *Facts) bool {
	return slices.ContainsFunc(f.Members, func(m Member) bool { return m.ID == host.ID && (host.Role != RoleServer || m.Role == RoleServer) })
}

// contactOf returns the server through which the installer manages the cluster. It prefers a working server of the cluster to which most
// hosts belong. If no server has data, it returns the first one, which founds the cluster.
func contactOf(v *inventory.Inventory, facts map[string]*Facts) *inventory.Host {
	sizes := make(map[string]int)
	for _, f := range facts {
		if f.ClusterID != "" {
			sizes[f.ClusterID]++
		}
	}
	rank := func(m *inventory.Host) []int {
		f, score := facts[m.Name], map[bool]int{true: 1}
		if f == nil || !f.hasStore() {
			return nil
		}
		return []int{sizes[f.ClusterID], score[f.serves()], score[refusal(m, f) == ""], score[!f.NoKeyFile]}
	}
	best := v.Server()
	for i := range v.Hosts {
		if m := &v.Hosts[i]; m.Server && slices.Compare(rank(m), rank(best)) > 0 {
			best = m
		}
	}
	return best
}

// chooseContact sets the contact from the facts so far, and returns them by host.
func (in *Installer) chooseContact() map[string]*Facts {
	facts := make(map[string]*Facts)
	for _, v := range in.sessions {
		if v.facts != nil {
			ignore(v.facts.Findings, in.cfg.Ignore)
			facts[v.host.Name] = v.facts
		}
	}
	in.contact = in.find(contactOf(in.cfg.Inventory, facts).Name)
	return facts
}

// servers returns the sessions of all servers, the contact first.
func (in *Installer) servers() []*session {
	others := slices.DeleteFunc(slices.Clone(in.sessions), func(v *session) bool { return !v.host.Server || v == in.contact })
	return slices.Insert(others, 0, in.contact)
}
