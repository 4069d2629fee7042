package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// Status describes how the server's records differ from its nodes.
type Status struct {
	Pending         bool
	BackupCreatedAt time.Time
	Differences     []Difference
}

// Difference is an object that the records and the nodes disagree about.
type Difference struct {
	Kind string
	ID   string
	// Node is the name of the node that has the object.
	Node string
	// AtRisk means that Finish can delete its data.
	AtRisk bool
	Advice string
}

// Status compares the records with the connected nodes. Volumes and VMs without a record are also listed after the restore, because
// nothing deletes them.
func (m *Manager) Status(ctx context.Context) (Status, error) {
	if err := m.requireServer(); err != nil {
		return Status{}, err
	}
	ctx = types.InCluster(ctx)
	st := Status{Pending: m.cfg.Cluster.Restoring.Load()}
	var err error
	if st.Differences, err = m.disks(ctx); err != nil {
		return Status{}, err
	}
	if st.Pending {
		risks, riskErr := m.atRisk(ctx)
		owners, ownerErr := m.owners(ctx)
		missing, missingErr := m.missingTemplates(ctx)
		if err := errors.Join(riskErr, ownerErr, missingErr); err != nil {
			return Status{}, err
		}
		st.BackupCreatedAt, st.Differences = m.marker.BackupCreatedAt, slices.Concat(st.Differences, risks, owners, missing, m.moved())
		live := m.liveSandboxes()
		st.Differences = slices.Concat(st.Differences, m.workshops(ctx, live), m.injections(ctx, live), m.ceilings(live), m.services(), m.retention(live), m.missingImages(ctx))
	}
	slices.SortFunc(st.Differences, func(a, b Difference) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Node, b.Node))
	})
	st.Differences = slices.CompactFunc(st.Differences, func(a, b Difference) bool { return a.Kind == b.Kind && a.ID == b.ID })
	return st, nil
}

// atRisk returns the differences whose data Finish can delete.
func (m *Manager) atRisk(ctx context.Context) ([]Difference, error) {
	var out []Difference
	add := func(kind, id string, node types.NodeID, advice string) {
		out = append(out, Difference{Kind: kind, ID: id, Node: m.cfg.Cluster.Nodes.NameOf(node), AtRisk: true, Advice: advice})
	}
	reported, silent := m.nodes()
	for _, id := range reported {
		err := m.cfg.Templates.EachOrphanedImage(ctx, id, func(im *agentv1.TemplateImage) error {
			add("image", im.GetDigest(), id, "this image has no template, and will be deleted from the nodes")
			return nil
		})
		if err != nil {
			add("node", string(id), id, fmt.Sprintf("may have images of newer templates, and cannot be checked: %v", err))
		}
	}
	for _, id := range silent {
		add("node", string(id), id, fmt.Sprintf("has not reconnected: wait for it, or run `cloister node rm --force %s` if it is lost", id))
	}
	snapshots, err := m.cfg.Sandboxes.Checkpoints.UnrecordedSnapshots(ctx)
	for id, node := range snapshots {
		add("snapshot", id, node, m.describeSnapshot(ctx, node, id)+" will be deleted: keep it with `cloister restore adopt ID NAME`")
	}
	replicas, replicaErr := m.cfg.Migration.UnrecordedReplicas(ctx)
	for id, node := range replicas {
		add("replica", id, node, "this copy of a paused sandbox will be deleted: recover the sandbox with `cloister restore adopt ID`")
	}
	return append(out, m.evictedImages(ctx)...), errors.Join(err, replicaErr)
}

// evictedImages returns the images in the bucket that no template uses. An unreachable bucket is a difference, so that a restore can be
// finished without it.
func (m *Manager) evictedImages(ctx context.Context) (out []Difference) {
	digests, err := m.cfg.Migration.UnrecordedImages(ctx)
	if err != nil {
		return []Difference{{Kind: "bucket", ID: "templates/", AtRisk: true, Advice: fmt.Sprintf("may have images of newer templates, and cannot be checked: %v", err)}}
	}
	for _, digest := range digests {
		out = append(out, Difference{Kind: "image", ID: digest, AtRisk: true, Advice: "this image of a newer template will be deleted from the bucket"})
	}
	return out
}

// moved returns the sandboxes that are not listed yet, because their recorded node may have a newer copy.
func (m *Manager) moved() (out []Difference) {
	c := m.cfg.Cluster
	for _, box := range m.cfg.Migration.MovedFromSilent() {
		advice := fmt.Sprintf("has moved from node %s since the backup: it appears when that node reconnects or is removed, or after `cloister restore finish`", c.Nodes.NameOf(c.HomeOf(box.ID)))
		out = append(out, Difference{Kind: "sandbox", ID: string(box.ID), Node: c.Nodes.NameOf(box.NodeID), Advice: advice})
	}
	return out
}

// describeSnapshot returns what a node knows about a snapshot.
func (m *Manager) describeSnapshot(ctx context.Context, node types.NodeID, id string) string {
	point, err := m.cfg.Sandboxes.Checkpoints.Describe(ctx, node, id)
	if err != nil {
		return "this snapshot" // Adopt reports the error
	}
	source := "a template build"
	if point.GetSandboxId() != "" {
		source = fmt.Sprintf("sandbox %s in project %s", point.GetSandboxId(), cmp.Or(point.GetProject(), "unknown"))
	}
	return fmt.Sprintf("this snapshot of %s (%s, %s)", source, wire.TimeFromWire(point.GetCreatedAt()).UTC().Format(time.RFC3339), types.FormatBytes(point.GetBytes()))
}

// missingTemplates returns the templates and snapshots with a tag whose data neither a node nor the bucket has. It returns none while a
// node is silent.
func (m *Manager) missingTemplates(ctx context.Context) ([]Difference, error) {
	if _, silent := m.nodes(); len(silent) > 0 {
		return nil, nil
	}
	all, err := m.cfg.Templates.Records.Templates(ctx)
	var out []Difference
	for i := range all {
		t := &all[i]
		for tag, at := range t.Tags {
			b, _ := t.Build(at.BuildID)
			data := b.ImageDigest
			if b.Checkpoint != "" {
				data = b.ID
			}
			if b.State == types.BuildReady && !templates.CanPull(&b) && !m.cfg.Cluster.Images.Fetchable(data) {
				advice := fmt.Sprintf("no node has the data of %s:%s in project %s: delete it, or create it again", templates.NameFor(*t, string(t.ID)), tag, t.Project)
				out = append(out, Difference{Kind: "missing_template", ID: string(t.ID) + ":" + tag, Advice: advice})
			}
		}
	}
	return out, err
}

// disks returns the volumes and VMs whose files and records disagree.
func (m *Manager) disks(ctx context.Context) ([]Difference, error) {
	var out []Difference
	add := func(kind, id string, node types.NodeID, advice string) {
		out = append(out, Difference{Kind: kind, ID: id, Node: m.cfg.Cluster.Nodes.NameOf(node), Advice: advice})
	}
	found, err := m.cfg.Volumes.Reconcile(ctx)
	if err != nil {
		return nil, err
	}
	for _, v := range found.Unrecorded {
		advice := "has no record: create one with `cloister restore adopt ID NAME --project PROJECT`"
		if v.Name != "" {
			advice = fmt.Sprintf("%s in project %s has no record: create one with `cloister restore adopt ID`", v.Name, v.Project)
		}
		add("volume", string(v.ID), v.Node, advice)
	}
	for _, v := range found.Missing {
		add("missing_volume", string(v.ID), v.Node, fmt.Sprintf("no node has its files: run `cloister volume rm %s --project %s`", v.Name, v.Project))
	}
	for _, v := range m.cfg.VMs.ListOrphans(ctx) {
		add("vm", string(v.ID), v.Node, v.Name+" has no record: create one with `cloister vm recover ID`")
	}
	return out, nil
}

// owners returns the projects and networks that sandboxes use, and that have no record.
func (m *Manager) owners(ctx context.Context) ([]Difference, error) {
	type use struct {
		project types.Project
		network string
	}
	used := map[use]struct{}{}
	first, _ := cluster.Bounds()
	m.cfg.Cluster.Index.Scan(false, first, func(e *cluster.Entry) bool {
		if !e.Sandbox.Gone() {
			used[use{e.Sandbox.Project, e.Sandbox.Metadata[types.KeyNetwork]}] = struct{}{}
		}
		return true
	})
	for _, n := range m.cfg.Networks.List(ctx) {
		delete(used, use{n.Project, n.Name})
	}
	var out []Difference
	for u := range used {
		if err := m.cfg.Projects.Check(ctx, u.project); errors.Is(err, errdefs.ErrNotFound) {
			out = append(out, Difference{Kind: "project", ID: u.project.String(), Advice: fmt.Sprintf("has sandboxes and no record: run `cloister project create %s`", u.project)})
		} else if err != nil {
			return nil, err
		}
		if u.network != "" {
			advice := fmt.Sprintf("has sandboxes and no record: run `cloister network create %s --project %s`", u.network, u.project)
			out = append(out, Difference{Kind: "network", ID: u.project.String() + "/" + u.network, Advice: advice})
		}
	}
	return out, nil
}
