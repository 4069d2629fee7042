// Package transfer copies images, checkpoints and sentries between nodes, and to and from a bucket. An interrupted download resumes from
// any source, and is committed only when it is complete.
//
// Transfers is safe for concurrent use. Concurrent requests for an artifact share one download.
package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// sweepInterval is how often abandoned partial downloads are deleted.
const sweepInterval = 10 * time.Minute

// Config holds the dependencies of Transfers. All fields except Peers, Bucket and Sentries are required.
type Config struct {
	Node        types.NodeID
	Images      Images
	Checkpoints Checkpoints
	// Peers connects to other nodes. It is nil if there are none.
	Peers Peers
	// MemberOf identifies the caller of a request. If it is nil, callers are unknown.
	MemberOf func(context.Context) (types.Member, bool)
	// Bucket stores checkpoints so that they survive the loss of a node. It may be nil.
	Bucket Bucket
	// Sentries has the binaries that checkpoints need. If it is nil, none are transferred.
	Sentries Sentries
	// SentryOf returns the gVisor version that the engine's files in a directory need; empty for none.
	SentryOf func(dir string) (string, error)
	// Holds pins images while they are needed.
	Holds holds
	// Needed records a local image as needed by a template or, if template is empty, by a sandbox or checkpoint.
	Needed func(ctx context.Context, im *store.Image, template types.TemplateID) error
	// Retains returns nil if other nodes can rely on this node's copy of an image.
	Retains func(ctx context.Context, digest string) error
	// Admit returns an error for a checkpoint that the node must not store. It may be nil.
	Admit func(*checkpoint.Manifest) error
	// Settings returns the parcel to send with a checkpoint, which has the settings of its sandbox. It returns nil if there is none.
	Settings func(checkpoint string) ([]byte, error)
	Logger   *slog.Logger
}

// Images stores and imports images.
type Images interface {
	Get(ctx context.Context, digest string) (store.Image, error)
	Open(ctx context.Context, digest string) (store.Image, *os.File, error)
	Import(ctx context.Context, digest string) (*store.Import, error)
	WriteIndex(ctx context.Context, digest string, w io.Writer) error
	SweepPartial(ctx context.Context) error
}

// Checkpoints stores and imports checkpoints.
type Checkpoints interface {
	Get(id string) (checkpoint.Manifest, error)
	Hold(id string) (*checkpoint.Held, error)
	HoldShared(user *checkpoint.Manifest, name string) *checkpoint.Held
	CheckSpace(what string, bytes int64) error
	NewDeltaReader(ctx context.Context, of *checkpoint.Manifest, diskBytes int64) *checkpoint.DeltaReader
	Import(id string) (*checkpoint.Import, error)
	Sweep(ctx context.Context) error
}

type holds interface {
	Hold(digest string)
	Release(digest string)
}

// Peers connects to other nodes. The connection carries HTTP requests to that node's Handler.
type Peers interface {
	DialPeer(ctx context.Context, node types.NodeID, address string) (net.Conn, error)
}

// Bucket stores files by name, encrypted if a key is given. A size of -1 means unknown.
type Bucket interface {
	Put(ctx context.Context, name string, r io.Reader, size int64, key []byte) error
	Get(ctx context.Context, name string, from int64, key []byte) (io.ReadCloser, error)
	// GetSealed is Get without the fallback to an unencrypted file.
	GetSealed(ctx context.Context, name string, from int64, key []byte) (io.ReadCloser, error)
	Copy(ctx context.Context, from, to string, key []byte) error
	List(ctx context.Context, prefix string) ([]string, error)
	Remove(ctx context.Context, name string) error
}

// Transfers fetches and serves the artifacts of one node. Create it with New.
type Transfers struct {
	cfg      Config
	log      *slog.Logger
	inFlight flight.Group[string, int64] // transfers in flight; the value is the bytes transferred
	unseeded unseeded
	access   access
	storing  keylock.Set[string] // by the oldest entry of a lineage

	// incoming is the disk space in bytes that the open guest streams need.
	incoming atomic.Int64
}

// New returns Transfers of a node.
func New(cfg Config) *Transfers {
	return &Transfers{cfg: cfg, log: cfg.Logger, access: access{known: make(chan struct{})}}
}

// Run deletes abandoned partial downloads until ctx is done, and then cancels all transfers.
func (t *Transfers) Run(ctx context.Context) {
	defer t.inFlight.Close(errdefs.Unavailablef("node %s is shutting down", t.cfg.Node))
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if err := errors.Join(t.cfg.Checkpoints.Sweep(ctx), t.cfg.Images.SweepPartial(ctx)); err != nil && ctx.Err() == nil {
			t.log.WarnContext(ctx, "partial artifacts not deleted", slog.Any("err", err))
		}
	}
}

// once runs a transfer, or joins the same one in flight. It returns the bytes transferred for this call. A transfer takes its space
// from the claim of the caller that started it. If it gets none, the other callers start it again with their own.
func (t *Transfers) once(ctx context.Context, what string, move func(context.Context) (int64, error)) (int64, error) {
	for {
		switch moved, first, err := t.inFlight.Do(ctx, what, move); {
		case first:
			return moved, err
		case !isDiskFull(err) || ctx.Err() != nil:
			return 0, err
		}
	}
}

// Checkpoint fetches a checkpoint and its image, and returns the bytes transferred, which is 0 if the node had both. replica marks it as a
// copy for the case that its sandbox's node is lost.
func (t *Transfers) Checkpoint(ctx context.Context, id string, from Sources, replica bool) (m checkpoint.Manifest, moved int64, err error) {
	if err := checkpoint.CheckID(id); err != nil {
		return m, 0, err
	}
	from.checkpoint = id
	m, err = t.cfg.Checkpoints.Get(id)
	if isNotFound(err) {
		moved, err = t.once(ctx, "checkpoint "+id, func(ctx context.Context) (int64, error) {
			return t.getCheckpoint(ctx, id, from, replica)
		})
		if err == nil {
			m, err = t.cfg.Checkpoints.Get(id)
		}
	}
	if err == nil {
		var n int64
		n, err = t.Image(ctx, m.ImageDigest, "", from)
		moved += n
	}
	if err != nil {
		return m, moved, fmt.Errorf("fetch checkpoint %s: %w", id, err)
	}
	return m, moved, nil
}

// getCheckpoint downloads a checkpoint from the first source that has it. It is committed after its image and its sentry have arrived.
func (t *Transfers) getCheckpoint(ctx context.Context, id string, from Sources, replica bool) (moved int64, err error) {
	startedAt := time.Now()
	if _, err := t.cfg.Checkpoints.Get(id); err == nil {
		return 0, nil // fetched concurrently
	}
	im, err := t.cfg.Checkpoints.Import(id)
	if err != nil {
		return 0, err
	}
	defer im.Close()
	im.Reserve = diskclaim.From(ctx).Reserve
	moved, err = t.fromAny(ctx, "checkpoint "+id, from, func(ctx context.Context, o origin) (int64, error) {
		return t.receiveFrom(ctx, o, im, id)
	})
	if err != nil {
		return moved, errors.Join(err, discardIf(isDiskFull(err), im.Discard))
	}
	digest := im.Head().Manifest.ImageDigest
	t.cfg.Holds.Hold(digest)
	defer t.cfg.Holds.Release(digest)
	n, err := t.Image(ctx, digest, "", from)
	if err != nil {
		return moved, err
	}
	sentry, err := t.sentryFor(ctx, im, from)
	if n += sentry; err != nil {
		return moved + n, err
	}
	m, err := im.Commit(func(m *checkpoint.Manifest) {
		m.Replica, m.Unconfirmed = replica, from.Project == "" || m.Project != from.Project
	})
	if err != nil {
		return moved + n, err
	}
	t.log.InfoContext(ctx, "checkpoint fetched", slog.String("op", "fetch"), slog.String("checkpoint_id", id), slog.Int64("bytes", moved),
		slog.Int64("occupied", m.Bytes), slog.Duration("after", time.Since(startedAt)))
	return moved + n, nil
}

// receiveFrom downloads the rest of a checkpoint from one source. It sends a new request to skip files that the node has.
func (t *Transfers) receiveFrom(ctx context.Context, o origin, im *checkpoint.Import, id string) (moved int64, err error) {
	mayReset, unchunked := true, "" // unchunked is the last file that was requested as chunks
	for {
		at, more, err := im.Next(ctx)
		if err != nil || !more {
			return moved, err
		}
		if at.File != unchunked && prefersChunks(o, im, at.File) {
			n, err := receiveChunks(ctx, o, im, at.File)
			if moved += n; err != nil && !isNotFound(err) {
				return moved, err
			}
			unchunked = at.File
			continue
		}
		head, body, err := o.openCheckpoint(ctx, id, at)
		if err != nil {
			return moved, err
		}
		var n int64
		if err = t.beginImport(im, head); err == nil {
			n, err = receiveFiles(ctx, o, im, body, at.File)
		} else if mayReset && errors.Is(err, errdefs.ErrConflict) {
			mayReset, unchunked, err = false, "", im.Reset()
		}
		_ = body.Close() // read-only
		if moved += n; err != nil {
			return moved, err
		}
	}
}

// beginImport starts or continues the import of a checkpoint that the node may store.
func (t *Transfers) beginImport(im *checkpoint.Import, head *checkpoint.Head) error {
	if t.cfg.Admit != nil {
		if err := t.cfg.Admit(&head.Manifest); err != nil {
			return err
		}
	}
	return im.Begin(head)
}

// receiveFiles reads a stream that starts at a file, up to the first file that the import does not need, or needs as chunks.
func receiveFiles(ctx context.Context, o origin, im *checkpoint.Import, body io.Reader, first string) (moved int64, err error) {
	for _, name := range im.Head().Manifest.Names() {
		if name < first {
			continue
		}
		if at, _, err := im.Next(ctx); err != nil || at.File != name || name != first && prefersChunks(o, im, name) {
			return moved, err
		}
		n, err := im.Receive(ctx, body)
		if moved += n; err != nil {
			return moved, err
		}
	}
	return moved, nil
}

func discardIf(yes bool, discard func() error) error {
	if !yes {
		return nil
	}
	return discard()
}

func isNotFound(err error) bool { return errors.Is(err, errdefs.ErrNotFound) }
