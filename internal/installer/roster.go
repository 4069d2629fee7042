package installer

import (
	"context"
	"slices"
)

// inRoster reports whether any server has recorded that the installer joined a member. A server that was down may have missed it.
func inRoster(facts map[string]*Facts, name string) bool {
	for _, f := range facts {
		if slices.ContainsFunc(f.Members, func(m Member) bool { return m.Name == name && m.Installed }) {
			return true
		}
	}
	return false
}

// shareRoster stores the names of the installer's hosts on each of several servers, so that any of them can be lost.
func (in *Installer) shareRoster(ctx context.Context, p *Plan) {
	if len(in.servers()) == 1 || !in.healthy(in.contact) {
		return
	}
	var names []string
	for _, w := range p.Hosts {
		if slices.Contains(w.Steps, StepJoin) || w.Role == RoleServer && w.Refused == "" {
			names = append(names, w.Host)
		}
	}
	servers := slices.DeleteFunc(in.servers(), func(v *session) bool { return !in.healthy(v) || v.readOnly && !v.facts.hasStore() })
	for _, v := range servers {
		names = append(names, v.facts.Roster...)
	}
	names = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(names))), func(name string) bool {
		return slices.ContainsFunc(in.removed, func(m Member) bool { return m.Name == name })
	})
	in.each(func(v *session) bool { return slices.Contains(servers, v) && !slices.Equal(v.facts.Roster, names) }, func(v *session) error {
		_, err := v.call(ctx, Request{Do: DoStoreRoster, Settings: v.settings, Names: names}, nil)
		return err
	})
}
