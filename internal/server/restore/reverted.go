package restore

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// liveSandboxes returns the sandboxes that have not ended.
func (m *Manager) liveSandboxes() (out []types.Sandbox) {
	for _, e := range m.cfg.Cluster.Index.Entries() {
		if !e.Sandbox.Gone() {
			out = append(out, e.Sandbox)
		}
	}
	return out
}

// workshops returns the workshops whose restored deadline has passed, and the sandboxes of seats that have no record.
func (m *Manager) workshops(ctx context.Context, live []types.Sandbox) (out []Difference) {
	recorded := map[string]bool{}
	for _, w := range m.cfg.Workshops.List(ctx) {
		for i := range w.Participants {
			recorded[w.Participants[i].Machine] = true
		}
		if !time.Now().Before(w.Deadline) {
			advice := fmt.Sprintf("its sandboxes or VMs are due for deletion at %s: if it was extended after the backup, run `cloister workshop extend %s UNTIL --project %s`",
				w.Deadline.Add(w.Grace).Format(time.RFC3339), w.Name, w.Project)
			out = append(out, Difference{Kind: "workshop", ID: w.Project.String() + "/" + w.Name, AtRisk: true, Advice: advice})
		}
	}
	for i := range live {
		if box := &live[i]; box.Metadata[types.KeyWorkshop] != "" && !recorded[string(box.ID)] {
			advice := fmt.Sprintf("this sandbox of participant %.100q in workshop %.40q of project %s has no seat: copy its files, and kill it",
				cmp.Or(box.Metadata["participant"], box.Metadata[types.KeyParticipant]), box.Metadata["workshop"], box.Project)
			out = append(out, Difference{Kind: "seat", ID: string(box.ID), Node: m.cfg.Cluster.Nodes.NameOf(box.NodeID), Advice: advice})
		}
	}
	return out
}

// injections returns the sandboxes whose injection is newer than the backup, and the secrets whose restored values sandboxes receive.
func (m *Manager) injections(ctx context.Context, live []types.Sandbox) (out []Difference) {
	for i := range live {
		box := &live[i]
		in := m.cfg.Sandboxes.InjectionOf(box)
		if box.Egress.InjectionRevision() != "" && in.IsZero() {
			advice := fmt.Sprintf("its injected headers and egress proxy are newer than the backup, and fail within 15 minutes: create any missing secrets in project %s, then run `cloister sandbox set-egress` with its rules", box.Project)
			out = append(out, Difference{Kind: "injection", ID: string(box.ID), Node: m.cfg.Cluster.Nodes.NameOf(box.NodeID), Advice: advice})
		}
		for name := range injection.SecretsOf(in) {
			advice := fmt.Sprintf("sandboxes now use its value from the backup: if that is outdated, run `cloister secret rotate %s --project %s`", name, box.Project)
			if secret, err := m.cfg.Secrets.Get(types.InProject(ctx, box.Project), name); err != nil {
				advice = fmt.Sprintf("sandboxes need it, but the backup lacks it: run `cloister secret create %s --project %s`", name, box.Project)
			} else if secret.UpdatedAt.After(m.cfg.Cluster.Started) {
				continue
			}
			out = append(out, Difference{Kind: "secret", ID: box.Project.String() + "/" + name, Advice: advice})
		}
	}
	return out
}

// ceilings returns the projects whose ceiling may have changed: those that have one, and those whose running sandboxes are all restricted.
func (m *Manager) ceilings(live []types.Sandbox) (out []Difference) {
	limits, open, exceeding := &m.cfg.Cluster.Ceilings, map[types.Project]bool{}, map[types.Project]int{}
	for i := range live {
		box := &live[i]
		if box.Egress.DeniesAll() || box.State == types.StateRunning && box.AllowInternet {
			open[box.Project] = open[box.Project] || box.AllowInternet
		}
		if rules := box.OutboundRules(); limits.Of(box.Project).Narrow(rules) != rules {
			exceeding[box.Project]++
		}
	}
	add := func(p types.Project, state string) {
		if !m.cfg.Ceilings.IsConfirmed(p) {
			advice := fmt.Sprintf("%s: if it changed afterwards, repeat `cloister project set-egress %s` with its rules", state, p)
			out = append(out, Difference{Kind: "ceiling", ID: p.String(), AtRisk: exceeding[p] > 0, Advice: advice})
		}
	}
	for name := range limits.All() {
		p := types.ParseProject(name)
		add(p, fmt.Sprintf("the project has the backup's outbound ceiling, which will narrow the rules of %d of its sandboxes", exceeding[p]))
	}
	for p, isOpen := range open {
		if !isOpen && limits.Of(p) == nil {
			add(p, "the project's sandboxes are restricted, but the backup has no outbound ceiling")
		}
	}
	return out
}

// services returns the projects with private services, which may have been revoked since the backup.
func (m *Manager) services() (out []Difference) {
	for p, list := range m.cfg.Projects.Services.Granted() {
		advice := fmt.Sprintf("the project may reach %s: if that changed after the backup, repeat `cloister project set-services %s`", types.FormatServices(list), p)
		out = append(out, Difference{Kind: "services", ID: p.String(), Advice: advice})
	}
	return out
}

// retention returns the projects and sandboxes with a retention period, which may have been raised or removed since the backup.
func (m *Manager) retention(live []types.Sandbox) (out []Difference) {
	for name, defaults := range m.cfg.Cluster.Defaults.All() {
		if r := defaults.Retention; r != (types.Retention{}) {
			period := func(rule types.RetentionRule) string { return cmp.Or(rule.Period, types.IntervalOff) }
			advice := fmt.Sprintf("the project deletes unused objects (--paused %s --snapshots %s --templates %s): if that changed after the backup, repeat `cloister project retention %s`",
				period(r.Paused), period(r.Snapshots), period(r.Templates), name)
			out = append(out, Difference{Kind: "retention", ID: name, Advice: advice})
		}
	}
	for i := range live {
		if period := m.cfg.SandboxPeriod(live[i].ID); period > 0 {
			advice := fmt.Sprintf("the sandbox is deleted after a pause of %v: if that changed after the backup, repeat set_paused_retention", period)
			out = append(out, Difference{Kind: "retention", ID: string(live[i].ID), Node: m.cfg.Cluster.Nodes.NameOf(live[i].NodeID), Advice: advice})
		}
	}
	return out
}

// missingImages returns the VM images whose file the server lacks.
func (m *Manager) missingImages(ctx context.Context) (out []Difference) {
	for _, im := range m.cfg.Images.List(ctx) {
		if im.State == vmimages.Missing {
			out = append(out, Difference{Kind: "missing_image", ID: im.Project.String() + "/" + im.Name, Advice: im.Reason})
		}
	}
	return out
}
