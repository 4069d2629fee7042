package cluster

import (
	"cmp"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

// Limits has the server's limits and defaults for requests.
type Limits struct {
	// MaxTimeout is the longest sandbox timeout.
	MaxTimeout time.Duration
	// EventRetention is how long the history retains events. The API only reports it.
	EventRetention time.Duration
	// CreateDeadline limits a create across all nodes that it tries: 55 s by default, below the clients' 60 s.
	CreateDeadline time.Duration
	// CallDeadline limits every other call to a node: 15 s by default.
	CallDeadline time.Duration
	// DefaultResources apply to templates that specify none.
	DefaultResources types.Resources
	// EndedFor and EndedMax limit the age and number of ended sandboxes in the index: 1 h and 10,000 by default.
	EndedFor time.Duration
	EndedMax int
	// ImageDirs are the host directories that any caller may build templates from and push them to.
	ImageDirs []string
	// MaxBuilds limits the concurrent builds and pushes of one project for each small node: 20 by default. All projects share twice as many.
	// Pulls have as many slots again.
	MaxBuilds int
	// MaxUpload and MaxUploads limit one upload and all uploads of a project, in bytes: 8 GiB and 32 GiB by default. All projects share twice the latter.
	MaxUpload  int64
	MaxUploads int64
	// MaxObjects replaces the limits of MaxOf, unless it is 0.
	MaxObjects int
	// MaxStreams limits the open reads and uploads of one API key, and MaxIdempotencyKeys the new idempotency keys of a project per hour.
	// 0 selects the default.
	MaxStreams, MaxIdempotencyKeys int
	// ReservedDisk is how many bytes uploads and disk images leave free on the server's disk.
	ReservedDisk int64
	// SuspectAfter and DownAfter are the heartbeat timeouts of a node.
	SuspectAfter time.Duration
	DownAfter    time.Duration
	// SnapshotReplicas is how many nodes store a paused sandbox's checkpoint, including its own. 1 disables replication.
	SnapshotReplicas int
	// Bucket means that nodes also store checkpoints in a bucket.
	Bucket bool
	// TemplatePlacement is how many nodes prefetch each template: 0 (the default) for none, -1 for all. A template can override it.
	TemplatePlacement int
	// DefaultEngine is the name of the engine for projects that select none. Empty means gVisor.
	DefaultEngine string
	// RequireKVM means that no guest starts in an emulated VM.
	RequireKVM bool
	// ShareEmulation lets emulated guests start on a node that several projects share.
	ShareEmulation bool
	// Standalone means that this is a node's standalone control plane. It leaves ended and moved sandboxes to the server.
	Standalone bool
}

// Check returns ErrInvalid if a limit is missing whose default is that of a setting.
func (l Limits) Check() error {
	if l.MaxTimeout <= 0 || l.DefaultResources == (types.Resources{}) || l.SuspectAfter <= 0 || l.DownAfter <= 0 || l.SnapshotReplicas <= 0 {
		return errdefs.Invalidf("limits: the maximum timeout, default resources, heartbeat timeouts and snapshot replicas are required")
	}
	return nil
}

// WithDefaults returns l with defaults for the zero fields that no setting controls.
func (l Limits) WithDefaults() Limits {
	l.CreateDeadline = cmp.Or(l.CreateDeadline, 55*time.Second)
	l.CallDeadline = cmp.Or(l.CallDeadline, 15*time.Second)
	l.EndedFor = cmp.Or(l.EndedFor, time.Hour)
	l.EndedMax = cmp.Or(l.EndedMax, 10_000)
	l.MaxBuilds = cmp.Or(l.MaxBuilds, 20)
	l.MaxUpload = cmp.Or(l.MaxUpload, recipe.MaxArchive)
	l.MaxUploads = cmp.Or(l.MaxUploads, 32<<30)
	return l
}

// stateAfter returns the state of a node whose last heartbeat is this old.
func (l Limits) stateAfter(silent time.Duration) types.NodeState {
	switch {
	case silent >= l.DownAfter:
		return types.NodeDown
	case silent >= l.SuspectAfter:
		return types.NodeSuspect
	}
	return types.NodeReady
}
