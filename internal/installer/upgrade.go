package installer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
)

// Upgrade is the change of a running host from one version to another.
type Upgrade struct {
	Host string `json:"machine"`
	Role string `json:"role"`
	From string `json:"from"`
	To   string `json:"to"`
}

// upgradesOf returns the hosts whose daemon restarts with another build, in order. A host that joins has no state to roll back to. The
// exception is a node that becomes a server: it is upgraded as a node, right after the servers.
func upgradesOf(plans []HostPlan, facts map[string]*Facts) []Upgrade {
	var servers, promoted, members []upgrade.Host
	for _, w := range plans {
		if !slices.Contains(w.Steps, StepRestart) || !facts[w.Host].Outdated {
			continue
		}
		h := upgrade.Host{Name: w.Host, Role: types.Role(w.Role), Leader: facts[w.Host].Leader}
		switch {
		case w.Role == RoleServer && facts[w.Host].Role == RoleNode:
			promoted = append(promoted, upgrade.Host{Name: w.Host, Role: types.RoleNode})
		case slices.Contains(w.Steps, StepJoin):
		case w.Role == RoleServer:
			servers = append(servers, h)
		default:
			members = append(members, h)
		}
	}
	var out []Upgrade
	for _, h := range slices.Concat(upgrade.Order(servers), promoted, upgrade.Order(members)) {
		out = append(out, Upgrade{Host: h.Name, Role: string(h.Role), From: facts[h.Name].Version, To: facts[h.Name].NewVersion})
	}
	return out
}

// backUp backs up the cluster if the plan upgrades a server. After an error, it fails every host that the plan would change.
func (in *Installer) backUp(ctx context.Context, p *Plan) error {
	var server *session
	for _, u := range p.Upgrades {
		if v := in.find(u.Host); u.Role == RoleServer && (server == nil || v.facts.Leader) {
			server = v
		}
	}
	if server == nil || in.cfg.NoBackup {
		return nil
	}
	_, err := server.call(ctx, Request{Do: DoBackUp, Settings: server.settings}, nil)
	if err == nil {
		return nil
	}
	for _, w := range p.Hosts {
		if v := in.find(w.Host); len(w.Steps) > 0 && in.healthy(v) {
			in.fail(v, errors.New("not changed, because the backup failed"))
		}
	}
	return fmt.Errorf("back up server %s: %w; pass --no-backup to upgrade without a backup", server.host.Name, err)
}

// upgradeBeforePromotion upgrades a node that is to become a server, because only a node can roll back. It returns the remaining steps.
func (in *Installer) upgradeBeforePromotion(ctx context.Context, v *session, w *HostPlan) (*HostPlan, error) {
	if !v.upgrade {
		return w, nil
	}
	first, rest := HostPlan{Host: w.Host, Role: RoleNode, Steps: []string{StepRestart}}, *w
	if w.Steps[0] == StepProgram {
		first.Steps, rest.Steps = []string{StepProgram, StepRestart}, w.Steps[1:]
	}
	defer func() { v.upgrade = false }()
	return &rest, in.upgradeMember(ctx, v, &first)
}

// upgradeMembers upgrades the members one at a time, after the servers' steps. If a server or a member fails, it fails every host that
// has not been changed yet, and returns the reason. failed is the result of applyServers.
func (in *Installer) upgradeMembers(ctx context.Context, upgrades []Upgrade, work map[string]*HostPlan, failed *session) (stopped string) {
	server := in.contact
	if in.healthy(server) && server.facts.Cordoned {
		if err := in.uncordon(ctx); err != nil {
			in.fail(server, err)
		}
	}
	if len(upgrades) == 0 {
		return ""
	}
	last, done := cmp.Or(failed, in.failedServer(), server), make(map[*session]bool)
	for _, u := range upgrades {
		if v := in.find(u.Host); in.healthy(last) && !v.host.Server {
			last, done[v] = v, true
			if err := in.upgradeMember(ctx, v, work[u.Host]); err != nil {
				in.fail(v, err)
			}
		}
	}
	if in.healthy(last) {
		return ""
	}
	for _, v := range in.sessions {
		if !done[v] && !v.host.Server && in.healthy(v) && len(work[v.host.Name].Steps) > 0 {
			in.fail(v, fmt.Errorf("not changed, because the upgrade stopped at %s", last.host.Name))
		}
	}
	return fmt.Sprintf("the upgrade stopped at %s %s: %s", roleOf(last.host), last.host.Name, in.failed[last.host.Name])
}

// failedServer returns a selected server that has failed or is unreachable, or nil.
func (in *Installer) failedServer() *session {
	for _, v := range in.servers() {
		if !v.readOnly && !in.healthy(v) {
			return v
		}
	}
	return nil
}

func (in *Installer) healthTimeout() time.Duration {
	return cmp.Or(in.cfg.HealthTimeout, upgrade.DefaultTimeout)
}

// upgradeMember restarts a proxy, a node or one of several servers. Its node is cordoned meanwhile.
func (in *Installer) upgradeMember(ctx context.Context, v *session, w *HostPlan) (err error) {
	if !in.healthy(v) {
		return errors.New(in.failed[v.host.Name])
	}
	node := v.facts.Node
	if w.Role == RoleNode {
		node = v.facts.ID
	}
	if node != "" {
		defer func() { err = errors.Join(err, in.uncordon(ctx)) }()
		if _, err := in.contact.call(ctx, Request{Do: DoCordon, Settings: in.contact.settings, Node: node}, nil); err != nil {
			return err
		}
	}
	return in.applyMember(ctx, v, w, nil, nil)
}

// uncordonTimeout limits the request that uncordons nodes.
const uncordonTimeout = 30 * time.Second

// uncordon returns the nodes that an upgrade has cordoned to service, also after an interruption.
func (in *Installer) uncordon(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), uncordonTimeout)
	defer cancel()
	_, err := in.contact.call(ctx, Request{Do: DoUncordon, Settings: in.contact.settings}, nil)
	return err
}
