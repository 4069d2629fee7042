// Package templates manages sandbox templates: their tags, builds and snapshots, and the uploads that builds copy from.
//
// Template records are in the store. Their images and checkpoints are on nodes, identified by digest and build ID. Nodes run the builds,
// and this package follows each one until its result is recorded.
package templates

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates/upload"
)

// Manager manages the templates of a cluster. It is safe for concurrent use.
type Manager struct {
	*templates
	*Uploads
	*builder
	Popular *Popular
	// BaseSources are the configured sources of the default template. Set them before the first request.
	BaseSources []string
	// RegistryLogin returns a project's stored credentials for a registry. Set it before the first request too.
	RegistryLogin func(p types.Project, registry string) (username, password string)
	// OnUse is called for each template that ResolveBuild finds, and can reject it. It may be nil.
	OnUse func(*types.Template) error

	configs *configRepair
	repulls repulls
	// installing serializes the starts of built-in templates' builds, so that concurrent creates start only one.
	installing sync.Mutex
	// starting serializes the starts of all builds until they are recorded, so that identical ones find each other. It is acquired
	// after installing.
	starting sync.Mutex
}

// templates reads and writes template records, and frees the data that nodes store for them.
type templates struct {
	cluster *cluster.Cluster
	Records TemplateRecords
	metered *meteredRecords // the same value as Records
	cache   *cache
	unfreed unfreed
	pins    pins
}

// New returns the template manager of a cluster. uploadDir stores the uploads for builds and is created on first use.
func New(cl *cluster.Cluster, records TemplateRecords, uploadDir string, uploadSecret []byte) *Manager {
	metered := &meteredRecords{TemplateRecords: records, cluster: cl, projects: make(map[types.Project]*usage)}
	ts := &templates{cluster: cl, Records: metered, metered: metered, cache: newCache(), unfreed: unfreed{images: make(map[types.TemplateID][]string)}}
	limits := upload.Limits{FileBytes: cl.Limits.MaxUpload, OwnerBytes: cl.Limits.MaxUploads, OwnerFiles: maxUploadFiles, KeepFree: cl.Limits.ReservedDisk}
	uploads := &Uploads{cl: cl, files: upload.New(uploadDir, limits), secret: uploadSecret}
	c := &Manager{
		templates: ts, Uploads: uploads, Popular: newPopular(),
		builder: &builder{templates: ts, uploads: uploads, Builds: newBuilds(2*cl.Limits.MaxBuilds, cl.Nodes.SchedulableSize)},
	}
	cl.Images.SetAudiences(metered.index.audiences)
	c.repulls.Detached, c.requeue = true, c.startAgain
	c.configs = &configRepair{c}
	return c
}

// Load indexes the stored templates and snapshots, and counts them in the quotas of their projects. It must be called before the first
// request, and after the records have changed in any other way than through the Manager.
func (c *Manager) Load(ctx context.Context) error { return c.metered.load(ctx) }

// Run follows builds and deletes expired uploads until ctx is canceled.
func (c *Manager) Run(ctx context.Context) error {
	defer c.repulls.Close(errdefs.Unavailablef("the server is shutting down"))
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.runBuilds(ctx) })
	g.Go(func() error { return c.runUploads(ctx) })
	g.Go(func() error { c.configs.run(ctx); return nil })
	return g.Wait()
}
