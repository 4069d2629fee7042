package builder

import (
	"context"
	"net"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/registry"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Host is the node that builds run on.
type Host interface {
	// Go runs work in the background with a context that is canceled at shutdown. It reports false if the node is already shutting down.
	Go(work func(context.Context)) bool
	// Open starts a sandbox that is not reported to servers.
	Open(ctx context.Context, o SandboxSpec) (Sandbox, error)
	// Built records a template's new image.
	Built(ctx context.Context, template types.TemplateID, im store.Image, source string) error
	// Spare records an image that no template uses. It is deleted once it is unpinned.
	Spare(ctx context.Context, im store.Image) error
	// Released is called after builds have unpinned images.
	Released()
	checkpoints
}

// diskOwner admits the writes to the node's disk.
type diskOwner interface {
	// WithClaim returns a context whose writes are admitted for a project, until release is called.
	WithClaim(ctx context.Context, p types.Project) (inner context.Context, release func())
}

// checkpoints stores the state that start commands produce.
type checkpoints interface {
	// HasCheckpoint reports whether a checkpoint exists.
	HasCheckpoint(id string) bool
	// LinkCheckpoint creates a checkpoint that shares the files of another one. Errors: ErrNotFound.
	LinkCheckpoint(id, from string) (*agentv1.Checkpoint, error)
}

// SandboxSpec describes the sandbox that a build needs.
type SandboxSpec struct {
	Build    string
	Template types.TemplateID
	Project  types.Project
	Image    string // digest
	Size     types.Resources
	Guest    types.GuestSettings
	Engine   types.Engine
	// Egress is nil for internet access.
	Egress *types.EgressRules
	// Waiting is called once if the node has to wait for capacity.
	Waiting func(why error)
}

// Sandbox runs the steps of one build until Close.
type Sandbox interface {
	// Within returns a context that is canceled when the sandbox stops. Call done before the next Within.
	Within(ctx context.Context) (inner context.Context, done func())
	// ExitError returns why the sandbox has stopped, or nil while it is running.
	ExitError() error
	// Dial connects to the guest agent.
	Dial(ctx context.Context) (net.Conn, error)
	// TrustEgressCA adds the cluster's egress CA to the guest's trust store.
	TrustEgressCA(ctx context.Context) error
	// SaveLayer writes the changes since the start to an archive in dir, and returns its path.
	SaveLayer(ctx context.Context, dir string) (archive string, err error)
	// SaveMemory saves the sandbox with its processes, as the checkpoint id.
	SaveMemory(ctx context.Context, id string) (*agentv1.Checkpoint, error)
	Close()
}

// Images composes images from layers, and caches the layer of each step.
type Images interface {
	Build(ctx context.Context, r image.Request, progress func(image.Progress)) (image.Built, error)
	Get(ctx context.Context, digest string) (store.Image, error)
	Compose(ctx context.Context, base string, layers []string, progress func(image.Progress)) (store.Image, error)
	ComposeFinal(ctx context.Context, base string, layers []string, of image.Result, progress func(image.Progress)) (store.Image, error)
	Prune(ctx context.Context, inUse []string) error
	Push(ctx context.Context, r image.PushRequest, progress func(image.Progress)) error
	describer
	recorder
}

// describer reads an image's files, and its configuration from its source, or the one that version 0.1 stored with the image.
type describer interface {
	Inspect(ctx context.Context, digest string, read func(*tree.Tree) error) error
	InspectLayers(ctx context.Context, layers []string, read func(*tree.Tree) error) error
	Describe(ctx context.Context, r image.Request) (image.Built, error)
	Resolve(ctx context.Context, r image.Request, withLayers bool) (registry.Resolved, error)
	HasLayer(project types.Project, host, digest string) bool
	HasReflinks() bool
	Recorded(ctx context.Context, digest string) (image.Built, error)
}

// recorder creates the layers of steps.
type recorder interface {
	Fingerprint(ctx context.Context, digest string) (*image.Fingerprint, error)
	NewRecorder() *image.Recorder
	StepLayer(key string) (layer string, ok bool)
	PutStep(key, layer string) error
}
