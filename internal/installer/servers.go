package installer

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
)

// applyServers applies the steps of all servers, and removes the members in gone from the cluster. It returns the first server whose
// restart or join failed, or nil.
func (in *Installer) applyServers(ctx context.Context, work map[string]*HostPlan, gone []Member, out *Outcome) (failed *session) {
	var running, joining []*session
	for _, v := range in.servers() {
		switch steps := work[v.host.Name].Steps; {
		case slices.Contains(steps, StepJoin):
			joining = append(joining, v)
		case slices.Contains(steps, StepRestart):
			running = append(running, v)
		}
	}
	in.each(func(v *session) bool { // concurrently, because stopped servers need each other for a quorum
		return v.host.Server && len(work[v.host.Name].Steps) > 0 && !slices.Contains(running, v) && !slices.Contains(joining, v)
	}, func(v *session) error { return in.applyMember(ctx, v, work[v.host.Name], nil, nil) })

	restartAll := func() {
		for _, v := range restartOrder(running) {
			failed = in.unlessFailed(failed, v, func() error { return in.restartServer(ctx, v, work[v.host.Name]) })
		}
	}
	// A single server may be too old to admit others, so restarts come first unless a server must be replaced to protect the quorum.
	degraded := in.healthy(in.contact) && in.contact.facts.Degraded
	if !degraded {
		restartAll()
	}
	if failed == nil {
		in.removeMembers(ctx, gone, out)
	}
	for _, v := range joining {
		failed = in.unlessFailed(failed, v, func() error { return in.joinServer(ctx, v, work[v.host.Name]) })
	}
	if degraded {
		restartAll()
	}
	return failed
}

// unlessFailed changes a server unless an earlier one has failed. It returns the first server that has failed, or nil.
func (in *Installer) unlessFailed(earlier, v *session, change func() error) *session {
	if !in.healthy(v) {
		return cmp.Or(earlier, v)
	}
	if earlier != nil {
		in.fail(v, fmt.Errorf("not changed, because server %s failed", earlier.host.Name))
		return earlier
	}
	if err := change(); err != nil {
		in.fail(v, err)
		return v
	}
	return nil
}

// restartOrder returns servers in the order of an upgrade.
func restartOrder(servers []*session) (out []*session) {
	byName, hosts := make(map[string]*session), make([]upgrade.Host, len(servers))
	for i, v := range servers {
		byName[v.host.Name], hosts[i] = v, upgrade.Host{Name: v.host.Name, Role: RoleServer, Leader: v.facts.Leader}
	}
	for _, h := range upgrade.Order(hosts) {
		out = append(out, byName[h.Name])
	}
	return out
}

// restartServer applies the steps of a running server, once the other servers have a quorum without it.
func (in *Installer) restartServer(ctx context.Context, v *session, w *HostPlan) error {
	if !v.facts.replicated() {
		return in.applyMember(ctx, v, w, nil, nil)
	}
	if _, err := v.call(ctx, Request{Do: DoAwaitQuorum, Settings: v.settings, HealthTimeout: in.healthTimeout()}, nil); err != nil {
		return err
	}
	return in.upgradeMember(ctx, v, w)
}

// joinServer joins one server with its own token. An empty host replaces the dead server that has its name.
func (in *Installer) joinServer(ctx context.Context, v *session, w *HostPlan) error {
	w, err := in.upgradeBeforePromotion(ctx, v, w)
	if err != nil {
		return err
	}
	token, err := in.token(ctx, Request{Role: RoleServer, Names: []string{w.Host}, Replace: v.facts.Role == "" && !v.facts.Joining})
	if err != nil {
		return err
	}
	tokens := map[string]Response{RoleServer: token}
	if err = in.applyMember(ctx, v, w, tokens, nil); err != nil {
		in.revoke(ctx, tokens)
	}
	return err
}

// removeMembers removes the members that are no longer in the inventory.
func (in *Installer) removeMembers(ctx context.Context, gone []Member, out *Outcome) {
	if len(gone) == 0 || !in.healthy(in.contact) {
		return
	}
	if _, err := in.contact.call(ctx, Request{Do: DoRemoveMembers, Settings: in.contact.settings, Members: gone}, nil); err != nil {
		in.fail(in.contact, err)
		return
	}
	in.removed, out.Removed = append(in.removed, gone...), append(out.Removed, in.uninstallColocated(ctx, gone)...)
}
