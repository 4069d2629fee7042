package inventory

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/agext/levenshtein"
)

// suggestGroup suggests a role group for a misspelled group name, as a suffix for a message.
func (d *draft) suggestGroup() string {
	for _, name := range slices.Sorted(maps.Keys(d.groups)) {
		if meant := similarGroup(name); meant != "" {
			return fmt.Sprintf("; [%s] (line %d): did you mean [%s]?", name, d.groups[name].at.Line, meant)
		}
	}
	return ""
}

// similarGroup returns the role group that an unknown group's name resembles, or "".
func similarGroup(name string) string {
	const mostTypos = 2
	if _, known := groupRoles[name]; known {
		return ""
	}
	others := map[string]string{"proxies": roleProxy, "control": roleServer}
	plain := strings.ReplaceAll(strings.ToLower(name), "_", "-")
	for _, role := range []string{roleServer, roleNode, roleProxy, "kube-master", "kube-node", "kube-control-plane", "masters", "workers", "agent"} {
		if n := levenshtein.Distance(role, plain, nil); n <= mostTypos && n < len(role)/2 || others[plain] == role {
			return role
		}
	}
	return ""
}

// warnMissedRoles warns if a host with one role lacks another because a group is misspelled.
func (d *draft) warnMissedRoles(m *Host, groups []string) {
	has := map[string]bool{roleServer: m.Server, roleNode: m.Node, roleProxy: m.Proxy}
	for _, name := range groups {
		if meant := similarGroup(name); meant != "" && !has[groupRoles[meant]] {
			d.notes = append(d.notes, fmt.Sprintf("%s: the group [%s] assigns no role to %s: did you mean [%s]?", d.groups[name].at, name, m.Name, meant))
		}
	}
}

// warnSimilarNames warns about a host without variables whose name is nearly the same as that of a host with variables.
func (d *draft) warnSimilarNames(all []Host) {
	letters := func(name string) string { return strings.Trim(name, "0123456789") } // node1 and node2 are different hosts
	for i := range all {
		name := all[i].Name
		if len(name) < 4 || len(d.hosts[name].vars) > 0 || all[i].Host != name { // short names are all similar
			continue
		}
		for _, other := range d.order {
			if len(d.hosts[other].vars) > 0 && letters(other) != letters(name) && levenshtein.Distance(name, other, nil) == 1 {
				d.notes = append(d.notes, fmt.Sprintf("%s: %s has no address or other variables: did you mean %s?", d.hosts[name].at, name, other))
			}
		}
	}
}
