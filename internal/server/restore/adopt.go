package restore

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// AdoptRequest names an object that only a node has. Name and Project default to what the node has stored.
type AdoptRequest struct{ ID, Name, Project string }

// Adopt creates the record of a volume or snapshot, or recovers the sandbox of a replica.
// Errors: ErrInvalid, ErrNotFound, ErrConflict if the name is taken.
func (m *Manager) Adopt(ctx context.Context, req AdoptRequest) error {
	if err := m.requireServer(); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	ctx = types.InCluster(ctx)
	if types.VolumeID(req.ID).Valid() {
		return m.adoptVolume(ctx, req)
	}
	snapshots, err := m.cfg.Sandboxes.Checkpoints.UnrecordedSnapshots(ctx)
	replicas, replicaErr := m.cfg.Migration.UnrecordedReplicas(ctx)
	_, silent := m.nodes()
	switch err = errors.Join(err, replicaErr); {
	case err != nil:
		return err
	case snapshots[req.ID] != "":
		return m.adoptSnapshot(ctx, snapshots[req.ID], req)
	case replicas[req.ID] == "" || !m.cfg.Cluster.Restoring.Load():
		return notListed(req.ID)
	case req.Name != "" || req.Project != "":
		return errdefs.Invalidf("the sandbox of a replica retains its ID and project: specify no name and no project")
	case len(silent) > 0:
		return errdefs.Conflictf("node %s has not reconnected and may have this sandbox: wait for it, or run `cloister node rm --force %[1]s` if it is lost", silent[0])
	}
	return m.cfg.Migration.AdoptReplica(ctx, replicas[req.ID], req.ID)
}

func notListed(id string) error {
	return errdefs.NotFoundf("no connected node has a volume, snapshot or replica %.80q without a record; `cloister restore status` lists the IDs", id)
}

// project returns the project for an adopted object. It never guesses, because a wrong project would get another tenant's data.
func (m *Manager) project(ctx context.Context, req AdoptRequest, stored string) (types.Project, error) {
	if req.Project == "" && stored == "" {
		return "", errdefs.Invalidf("the node has not stored the project of %s: specify it with --project", req.ID)
	}
	p := types.ParseProject(cmp.Or(req.Project, stored))
	err := m.cfg.Projects.Check(ctx, p)
	if errors.Is(err, errdefs.ErrNotFound) {
		err = errdefs.NotFoundf("project %.80s does not exist: create it first, with `cloister project create`", p)
	}
	return p, err
}

func (m *Manager) adoptVolume(ctx context.Context, req AdoptRequest) error {
	found, err := m.cfg.Volumes.Reconcile(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(found.Unrecorded, func(v types.Volume) bool { return string(v.ID) == req.ID })
	if i < 0 {
		return notListed(req.ID)
	}
	v, stored := found.Unrecorded[i], ""
	if v.Name != "" {
		stored = v.Project.String()
	}
	if v.Name = cmp.Or(req.Name, v.Name); v.Name == "" {
		return errdefs.Invalidf("the node has not stored the name of %s: specify one", req.ID)
	}
	if v.Project, err = m.project(ctx, req, stored); err != nil {
		return err
	}
	return m.cfg.Volumes.Adopt(ctx, v)
}

func (m *Manager) adoptSnapshot(ctx context.Context, node types.NodeID, req AdoptRequest) error {
	if req.Name == "" {
		return errdefs.Invalidf("nodes do not store the names of snapshots: specify one")
	}
	point, err := m.cfg.Sandboxes.Checkpoints.Describe(ctx, node, req.ID)
	if err != nil {
		return err
	}
	p, err := m.project(ctx, req, point.GetProject())
	if err != nil {
		return err
	}
	return m.cfg.Sandboxes.Checkpoints.AdoptSnapshot(types.InProject(ctx, p), node, point, req.Name)
}
