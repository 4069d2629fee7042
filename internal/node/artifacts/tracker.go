// Package artifacts tracks which images and checkpoints a node needs. It fetches missing ones, and deletes or evicts the others.
//
// It must not change sandboxes. A Tracker is safe for concurrent use, and never holds its mutex across I/O or a call to its dependencies.
package artifacts

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
)

type sandboxes interface {
	// Images returns the image of each sandbox that has not stopped.
	Images() []string
	// Checkpoints returns the sandbox of each pause checkpoint and recovery point.
	Checkpoints() map[string]types.SandboxID
}

type images interface {
	Get(ctx context.Context, digest string) (store.Image, error)
	Path(digest string) (string, error)
	List(ctx context.Context) ([]store.Image, error)
	Remove(ctx context.Context, digest string) error
	Recover(ctx context.Context) error
	MarkUsed(digest string)
	LastUse(digest string) (at time.Time, ok bool)
}

type checkpoints interface {
	Get(id string) (checkpoint.Manifest, error)
	List() []checkpoint.Manifest
	Remove(id string) error
	Parcel(id string) ([]byte, error)
}

// Config has the dependencies of a Tracker. All are required.
type Config struct {
	Node        types.NodeID
	Sandboxes   sandboxes
	Journal     *journal.Journal
	Images      images
	Checkpoints checkpoints
	Log         *slog.Logger
}

// Tracker tracks the images and checkpoints of a node.
type Tracker struct {
	// Transfers reaches peers and the bucket. It calls back into the Tracker, so set it after New.
	Transfers *transfer.Transfers
	// Holds has the images and layers that are in use.
	Holds builder.Holds

	cfg Config

	mu      sync.RWMutex
	garbage map[string]*garbage // images that no template needs, by digest
	// evicting has the images whose eviction is in progress. epoch is the registration under which the node evicts; 0 for none.
	evicting map[string]bool
	epoch    int64
}

// New returns a Tracker. Call RecoverImages before any other method.
func New(cfg Config) *Tracker {
	return &Tracker{cfg: cfg, garbage: map[string]*garbage{}, evicting: map[string]bool{}}
}
