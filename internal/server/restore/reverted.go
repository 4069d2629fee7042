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
		if !e.Sandbox.State.Ended() {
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
			advice := fmt.Sprintf("this sandbox of participant %.100q in workshop %.40q of project %s has no seat: copy its files before the workshop ends",
				cmp.Or(box.Metadata["participant"], box.Metadata[types.KeyParticipant]), box.Metadata["workshop"], box.Project)
			out = append(out, Difference{Kind: "seat", ID: string(box.ID), Node: m.cfg.Cluster.Nodes.NameOf(box.NodeID), Advice: advice})
		}
	}
	return out
}

// injections returns the sandboxes whose injection is newer than the backup, and the secrets whose restored values sandboxes receive.
func (m *Manager) injections(live []types.Sandbox) (out []Difference) {
	for i := range live {
		box := &live[i]
		in := m.cfg.Sandboxes.InjectionOf(box)
		if box.Egress.InjectionRevision() != "" && in.IsZero() {
			advice := fmt.Sprintf("its injected headers and egress proxy are newer than the backup, and fail within 15 minutes: set them again in project %s", box.Project)
			out = append(out, Difference{Kind: "injection", ID: string(box.ID), Node: m.cfg.Cluster.Nodes.NameOf(box.NodeID), Advice: advice})
		}
		for name := range injection.SecretsOf(in) {
			advice := fmt.Sprintf("sandboxes now use its value from the backup: if that is outdated, run `cloister secret rotate %s --project %s`", name, box.Project)
			out = append(out, Difference{Kind: "secret", ID: box.Project.String() + "/" + name, Advice: advice})
		}
	}
	return out
}

// ceilings returns the projects whose ceiling may have changed: those that have one, and those whose running sandboxes are all restricted.
func (m *Manager) ceilings(live []types.Sandbox) (out []Difference) {
	add := func(p, state string) {
		out = append(out, Difference{Kind: "ceiling", ID: p, Advice: fmt.Sprintf("%s: if it changed afterwards, run `cloister project set-egress %s`", state, p)})
	}
	for p := range m.cfg.Cluster.Ceilings.All() {
		add(p, "the project's outbound ceiling is that of the backup")
	}
	open := map[types.Project]bool{}
	for i := range live {
		if box := &live[i]; box.Egress.DeniesAll() || box.State == types.StateRunning && box.AllowInternet {
			open[box.Project] = open[box.Project] || box.AllowInternet
		}
	}
	for p, isOpen := range open {
		if !isOpen && m.cfg.Cluster.Ceilings.Of(p) == nil {
			add(p.String(), "the project's sandboxes are restricted, but the backup has no outbound ceiling")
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
