// Package projects manages the projects of a cluster, their quotas and their usage history.
//
// It owns the project records. Each resource records its own project, and its package enforces visibility on lookup: see types.Scope.
package projects

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// Manager manages the projects of a cluster. It is safe for concurrent use.
type Manager struct {
	Services *Services

	records   *store.Store
	usage     UsageRecords
	cluster   *cluster.Cluster
	templates *templates.Manager
	volumes   *volumes.Manager
	keys      *apikeys.Manager
	users     *users.Manager
	networks  *networks.Manager
	vms       *vms.Manager
	images    *vmimages.Manager
	// changing is held while a quota is stored, so that the stored and the enforced quota agree.
	changing sync.Mutex
	sampler  sampler
}

// Config holds the dependencies of the project manager.
type Config struct {
	// Users has the users with roles in projects.
	Users    *users.Manager
	Networks *networks.Manager
	VMs      *vms.Manager
	Images   *vmimages.Manager
	// Records is nil on a node, which then assumes that every project exists and cannot change any.
	Records *store.Store
	// Usage may be nil, which disables the usage history.
	Usage    UsageRecords
	Reserved Reserved
}

// New returns the project manager of a cluster.
func New(cl *cluster.Cluster, cat *templates.Manager, disks *volumes.Manager, keys *apikeys.Manager, cfg Config) *Manager {
	return &Manager{Services: newServices(cl, cfg.Reserved), records: cfg.Records, usage: cfg.Usage, cluster: cl, templates: cat, volumes: disks, keys: keys, users: cfg.Users, networks: cfg.Networks, vms: cfg.VMs, images: cfg.Images}
}

// Project is a project record with its resource counts and quota.
type Project struct {
	types.ProjectRecord
	Counts
	// Quota holds the project's limits, and Use its current usage.
	Quota types.Quota
	Use   types.QuotaUse
	// Ceiling is nil if the project has no outbound ceiling.
	Ceiling *types.EgressCeiling
	// Defaults apply to its new sandboxes.
	Defaults types.SandboxDefaults
}

// withUsage adds the counts, the quota and the current usage to a project record.
func (ps *Manager) withUsage(r types.ProjectRecord, h Counts) Project {
	out := Project{ProjectRecord: r, Counts: h, Ceiling: ps.cluster.Ceilings.Of(r.Name), Defaults: ps.cluster.Defaults.Of(r.Name)}
	out.Quota, out.Use = ps.cluster.Quotas.Of(r.Name)
	return out
}

// Counts counts the resources of a project.
type Counts struct{ Sandboxes, Templates, Snapshots, Volumes, Networks, VMs, Images, Workshops, Keys, Users int }

// maxDescription is in bytes.
const maxDescription = 256

// Create creates a project. Errors: ErrInvalid, ErrConflict if the name is taken.
func (ps *Manager) Create(ctx context.Context, name, description, by string) (Project, error) {
	p, err := types.NewProject(name)
	if err != nil {
		return Project{}, err
	}
	if description = strings.TrimSpace(description); len(description) > maxDescription || strings.ContainsFunc(description, unicode.IsControl) {
		return Project{}, errdefs.Invalidf("description of project %s: must be at most %d bytes without control characters", p, maxDescription)
	}
	if err := ps.requireServer(); err != nil {
		return Project{}, err
	}
	made := types.ProjectRecord{Name: p, Description: description, CreatedAt: time.Now().UTC(), CreatedBy: by}
	ps.changing.Lock()
	defer ps.changing.Unlock()
	if err = ps.Check(ctx, p); errors.Is(err, errdefs.ErrNotFound) { // first, so that a crash leaves no project without them
		err = errors.Join(ps.retireUsage(ctx, p, made.CreatedAt), ps.storeDefaults(ctx, p, initialDefaults()))
	}
	if err != nil {
		return Project{}, err
	}
	ps.cluster.Nodes.SetShared(true) // first, because the write may take effect despite an error
	if err := ps.records.CreateProject(ctx, made); err != nil {
		return Project{}, err
	}
	ps.cluster.Emit(ctx, cluster.Event{Type: "project_created", Message: fmt.Sprintf("project %s created", p), Fields: map[string]string{"name": p.String()}})
	return Project{ProjectRecord: made, Defaults: initialDefaults()}, nil
}

// loadShared tells the scheduler whether the cluster has projects besides "default".
func (ps *Manager) loadShared(ctx context.Context) error {
	records, err := ps.records.Projects(ctx)
	if err != nil {
		return fmt.Errorf("list projects: %w", err)
	}
	ps.cluster.Nodes.SetShared(len(records) > 0)
	return nil
}

// requireServer fails on a node, which has no project records.
func (ps *Manager) requireServer() error {
	if ps.records == nil {
		return errdefs.Unsupportedf("projects are managed by the cluster's server; send the request there")
	}
	return nil
}

// Check verifies that a project exists. Errors: ErrNotFound.
func (ps *Manager) Check(ctx context.Context, p types.Project) error {
	if p == "" || ps.records == nil {
		return nil
	}
	_, err := ps.records.Project(ctx, p)
	return err
}

// LimitSince returns since, or the creation of the scope's project if that is later. Earlier records belong to a deleted project of the same
// name.
func (ps *Manager) LimitSince(ctx context.Context, scope types.Scope, since time.Time) (time.Time, error) {
	if scope.Project() == "" || ps.records == nil {
		return since, nil
	}
	record, err := ps.records.Project(ctx, scope.Project())
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return since, err
	}
	if record.CreatedAt.After(since) {
		return record.CreatedAt, nil
	}
	return since, nil
}

// List returns all projects: "default" first, then the others sorted by name.
func (ps *Manager) List(ctx context.Context) ([]Project, error) {
	if err := ps.requireServer(); err != nil {
		return nil, err
	}
	records, err := ps.records.Projects(ctx)
	if err != nil {
		return nil, fmt.Errorf("list projects: %w", err)
	}
	ps.cluster.AwaitIndex(ctx)
	held, err := ps.holdings(ctx)
	if err != nil {
		return nil, err
	}
	records = slices.Insert(records, 0, types.ProjectRecord{})
	out := make([]Project, 0, len(records))
	for _, r := range records {
		out = append(out, ps.withUsage(r, held[r.Name]))
	}
	return out, nil
}

// Get returns a project. Errors: ErrNotFound.
func (ps *Manager) Get(ctx context.Context, name string) (Project, error) {
	if err := ps.requireServer(); err != nil {
		return Project{}, err
	}
	record := types.ProjectRecord{Name: types.ParseProject(name)}
	var err error
	if record.Name != "" {
		if record, err = ps.records.Project(ctx, record.Name); err != nil {
			return Project{}, err
		}
	}
	ps.cluster.AwaitIndex(ctx)
	held, err := ps.holdings(ctx)
	return ps.withUsage(record, held[record.Name]), err
}

// holdings counts the resources of each project.
func (ps *Manager) holdings(ctx context.Context) (map[types.Project]Counts, error) {
	ctx = types.InCluster(ctx)
	out := make(map[types.Project]Counts)
	for p, n := range ps.cluster.Index.CountByProject() {
		out[p] = Counts{Sandboxes: n}
	}
	tmpls, err := ps.templates.OwnTemplates(ctx)
	if err != nil {
		return nil, err
	}
	for _, t := range tmpls {
		h := out[t.Project]
		if t.Kind == types.TemplateSnapshot {
			h.Snapshots++
		} else {
			h.Templates++
		}
		out[t.Project] = h
	}
	for _, v := range ps.volumes.List(ctx) {
		h := out[v.Project]
		h.Volumes++
		out[v.Project] = h
	}
	for _, n := range ps.networks.List(ctx) {
		h := out[n.Project]
		h.Networks++
		out[n.Project] = h
	}
	for _, v := range ps.vms.List(ctx) {
		h := out[v.Project]
		h.VMs++
		out[v.Project] = h
	}
	for _, im := range ps.images.List(ctx) {
		h := out[im.Project]
		h.Images++
		out[im.Project] = h
	}
	if ps.records != nil {
		for _, w := range ps.records.Workshops() {
			h := out[w.Project]
			h.Workshops++
			out[w.Project] = h
		}
	}
	ps.users.EachRole(func(p types.Project) {
		h := out[p]
		h.Users++
		out[p] = h
	})
	keys, err := ps.keys.ListKeys(ctx)
	for _, k := range keys {
		h := out[k.Project]
		h.Keys++
		out[k.Project] = h
	}
	return out, err
}
