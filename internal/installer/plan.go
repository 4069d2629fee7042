package installer

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// The steps, in execution order.
const (
	StepProgram  = "program"
	StepBundle   = "bundle"
	StepPackages = "packages"
	StepNFS      = "nfs"
	StepSettings = "settings"
	StepJoin     = "join"
	StepService  = "service"
	StepServer   = "server-address"
	StepStart    = "start"
	StepRestart  = "restart"
)

// The roles of a host.
const (
	RoleServer = "server"
	RoleNode   = "node"
	RoleProxy  = "proxy"
)

// Plan lists the changes that an installation will make.
type Plan struct {
	Hosts []HostPlan `json:"machines"`
	// Upgrades are the running hosts that get a new binary, in the order in which they restart.
	Upgrades []Upgrade `json:"upgrades,omitempty"`
	// Gone are members that an earlier inventory listed. They are drained and removed from the cluster.
	Gone []Member `json:"gone,omitempty"`
	// Storage lists the inventory's storage classes, without their parameters, which may be secret.
	Storage []Storage `json:"storage,omitempty"`
	Notes   []string  `json:"notes,omitempty"`
}

// Storage is a storage class to configure on the server. One of the classes is the default.
type Storage struct {
	Name    string `json:"name"`
	Driver  string `json:"driver"`
	Default bool   `json:"default"`
}

// HostPlan is the plan for one host.
type HostPlan struct {
	Host string `json:"machine"`
	Role string `json:"role"`
	// Steps is empty if the host is up to date.
	Steps []string `json:"steps"`
	// Settings are the names of the settings that change.
	Settings []string `json:"settings,omitempty"`
	// Packages are those that StepPackages installs.
	Packages []string `json:"packages,omitempty"`
	// Refused is the reason why the host is skipped, with the remedy.
	Refused  string              `json:"refused,omitempty"`
	Findings []preflight.Finding `json:"findings,omitempty"`
}

// Changes reports whether the plan changes anything.
func (p *Plan) Changes() bool {
	return len(p.Gone) > 0 || slices.ContainsFunc(p.Hosts, func(w HostPlan) bool { return len(w.Steps) > 0 })
}

// Refused returns the hosts that cannot be installed.
func (p *Plan) Refused() []HostPlan {
	return slices.DeleteFunc(slices.Clone(p.Hosts), func(w HostPlan) bool { return w.Refused == "" })
}

// roleOf returns the role of a host's data directory. A host that is both server and node has the server role.
func roleOf(m *inventory.Host) string {
	switch {
	case m.Server:
		return RoleServer
	case m.Node:
		return RoleNode
	}
	return RoleProxy
}

// MakePlan computes a plan. facts are by host. A host without facts was unreachable, and refused has the reason.
func MakePlan(v *inventory.Inventory, facts map[string]*Facts, refused map[string]string) Plan {
	var p Plan
	contact := contactOf(v, facts).Name
	server, conflict := cmp.Or(facts[contact], &Facts{}), conflicts(v, facts, contact)
	for _, member := range server.Members {
		switch {
		case slices.Contains(v.Unassigned, member.Name):
			p.Notes = append(p.Notes, fmt.Sprintf("%s is a %s of the cluster, but is in no role group of the inventory: it is left unchanged", member.Name, member.Role))
		case slices.ContainsFunc(v.Hosts, func(m inventory.Host) bool { return m.Name == member.Name }) || renamed(facts, member.ID):
		case inRoster(facts, member.Name):
			p.Gone = append(p.Gone, member)
		default:
			p.Notes = append(p.Notes, fmt.Sprintf("%s is a %s of the cluster, but is not in the inventory: it joined without `cloister install` and is left unchanged", member.Name, member.Role))
		}
	}
	for _, c := range v.Cluster.StorageClasses {
		p.Storage = append(p.Storage, Storage{c.Name, c.Driver, c.Default})
	}
	for i := range v.Hosts {
		m := &v.Hosts[i]
		w := HostPlan{Host: m.Name, Role: roleOf(m), Steps: []string{}, Refused: refused[m.Name]}
		if m.Spare {
			p.Notes = append(p.Notes, fmt.Sprintf("%s is listed as a server, but a cluster has at most %d: it becomes a node", m.Name, types.MaxServers))
		}
		if f := facts[m.Name]; f != nil && w.Refused == "" {
			w.Findings = f.Findings
			if w.Refused = cmp.Or(conflict[m.Name], waitsForServer(m, contact, facts[contact] != nil, conflict), refusal(m, f)); w.Refused == "" {
				w.Steps, w.Settings, w.Packages = steps(w.Role, f, server), f.Changes, f.MissingPackages
				p.Notes = append(p.Notes, joinNotes(&w, f, server)...)
			}
		}
		p.Hosts = append(p.Hosts, w)
	}
	return p
}

// waitsForServer leaves hosts unchanged while the contact's identity is in doubt.
func waitsForServer(m *inventory.Host, contact string, inspected bool, conflict map[string]string) string {
	if conflict[contact] != "" || m.Server && !inspected {
		return "waits for the server, " + contact
	}
	return ""
}

// joinNotes explains the join of a server that the cluster already knows.
func joinNotes(w *HostPlan, f, contact *Facts) []string {
	switch {
	case w.Role != RoleServer || !slices.Contains(w.Steps, StepJoin):
	case f.Role == RoleNode:
		return []string{w.Host + " is a node and becomes a server: it gets all secrets of the cluster, and its sandboxes continue to run"}
	case !f.Joining && slices.ContainsFunc(contact.Members, func(m Member) bool { return m.Role == RoleServer && m.Name == w.Host }):
		return []string{w.Host + " has lost its data: it is removed from the servers, and joins again"}
	}
	return nil
}

// renamed reports whether a member is in the inventory under another name.
func renamed(facts map[string]*Facts, id string) bool {
	for _, f := range facts {
		if f.ID == id {
			return true
		}
	}
	return false
}

// refusal returns why a host cannot get its role, or "".
func refusal(m *inventory.Host, f *Facts) string {
	want := roleOf(m)
	switch {
	case f.replicated() && want != RoleServer:
		return fmt.Sprintf("is a server, but is listed as a %s: list it as a server, or run `cloister leave` on it first", want)
	case f.Role == RoleServer && want != RoleServer:
		return "is the server of another cluster: run `cloister down --purge` on it to delete that cluster and its sandboxes"
	case f.Role != "" && f.Role != want && (f.Role != RoleNode || want != RoleServer):
		return fmt.Sprintf("has joined a cluster as a %s, but is listed as a %s: run `cloister leave` on it first", f.Role, want)
	case f.Name != "" && f.Name != m.Name:
		return fmt.Sprintf("has joined as %s and cannot be renamed: list it as %[1]s, or run `cloister leave` on it first", f.Name)
	case f.Foreign != "":
		return fmt.Sprintf("has its own settings in %s: move that file away, and pass the settings that you need with --config", f.Foreign)
	}
	for _, found := range f.Findings {
		if found.Level == preflight.LevelFail {
			return fmt.Sprintf("%s: %s; %s", found.Check, found.Detail, found.Remedy)
		}
	}
	return ""
}

// steps returns what is missing on a host. server is the contact.
func steps(role string, f, server *Facts) []string {
	out := []string{}
	add := func(missing bool, step string) {
		if missing {
			out = append(out, step)
		}
	}
	add(!f.Installed, StepProgram)
	add(f.BundleMissing, StepBundle)
	restart := len(out) > 0 || f.Stale
	add(len(f.MissingPackages) > 0, StepPackages)
	add(f.NFSMissing, StepNFS)
	before := len(out)
	add(!f.SettingsCurrent, StepSettings)
	join := f != server && (f.Role != role || f.Removed || server.serves() && !server.lists(f))
	add(join, StepJoin) // before the service, which would found a second cluster after a reboot
	add(!f.ServiceCurrent, StepService)
	restart = restart || len(out) > before
	add(!join && redirected(f, server), StepServer)
	add(!f.Running, StepStart)
	add(f.Running && restart, StepRestart)
	return out
}

// redirected reports whether a member dials an address other than the one that the server will advertise. Several servers send their
// addresses to the members themselves.
func redirected(member, server *Facts) bool {
	another := func(m Member) bool { return m.Role == RoleServer && m.ID != server.ID }
	if server.replicated() && (!server.serves() || slices.ContainsFunc(server.Members, another)) {
		return false
	}
	return len(member.Servers) > 0 && server.Advertise != "" && member.Servers[0] != server.Advertise
}
