package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

const (
	// maxRounds limits the retries over all sources while they make progress.
	maxRounds = 10
	// maxDamaged limits the retries after corrupt downloads.
	maxDamaged = 2
)

// Sources lists where an artifact can be fetched.
type Sources struct {
	Peers  []Peer
	Bucket bool
	// Keys are the bucket's encryption keys, by checkpoint ID and image digest.
	Keys map[string][]byte
	// Sealed rejects a checkpoint in the bucket that is not encrypted with its key. Any node can write such a one.
	Sealed bool

	// Project is the name of the project for which the server has ordered the transfer, if it is known.
	Project string
	// checkpoint is set while a checkpoint and its image are fetched.
	checkpoint string
}

// Peer is another node.
type Peer struct {
	Node    types.NodeID
	Address string
	// Grant is the server's permission to fetch from it.
	Grant string
}

// None reports whether there are no sources.
func (s Sources) None() bool { return len(s.Peers) == 0 && !s.Bucket }

// origin is a source of artifacts.
type origin interface {
	fmt.Stringer
	// openImage returns an image's record, and its file from an offset on.
	openImage(ctx context.Context, digest string, from int64) (*store.Image, io.ReadCloser, error)
	// openIndex returns an image's record and its encoded index.
	openIndex(ctx context.Context, digest string) (*store.Image, io.ReadCloser, error)
	// openRanges returns the concatenated ranges of an image's file. They are sorted and do not overlap.
	openRanges(ctx context.Context, digest string, ranges []store.Range) (io.ReadCloser, error)
	// openCheckpoint returns a checkpoint's header, and the frames of its files from a position on.
	openCheckpoint(ctx context.Context, id string, at checkpoint.Position) (*checkpoint.Head, io.ReadCloser, error)
	// openChunkIndex returns the index of a checkpoint's file.
	openChunkIndex(ctx context.Context, m *checkpoint.Manifest, name string) (io.ReadCloser, error)
	// openChunks returns some chunks of that file, packed and concatenated.
	openChunks(ctx context.Context, m *checkpoint.Manifest, name string, chunks []checkpoint.Chunk) (io.ReadCloser, error)
	// readSentry passes the sentry with a key to add.
	readSentry(ctx context.Context, key string, add func(io.Reader) error) error
}

// origins returns the sources in the order in which they are tried.
func (t *Transfers) origins(s Sources) []origin {
	var out []origin
	for _, p := range s.Peers {
		if t.cfg.Peers != nil && p.Node != t.cfg.Node {
			out = append(out, &peer{peers: t.cfg.Peers, Peer: p, checkpoint: s.checkpoint})
		}
	}
	if s.Bucket && t.cfg.Bucket != nil {
		out = append(out, &bucketOrigin{store: t.cfg.Bucket, keys: s.Keys, sealed: s.Sealed})
	}
	return out
}

// fromAny tries the sources in order until one completes the download. After interrupted transfers it starts over, as long as it makes
// progress. It returns ErrNotFound if no source has the artifact, and otherwise ErrUnavailable.
func (t *Transfers) fromAny(ctx context.Context, what string, s Sources, try func(context.Context, origin) (int64, error)) (moved int64, err error) {
	origins := t.origins(s)
	if len(origins) == 0 {
		return 0, errdefs.NotFoundf("%s is not on node %s, and no source was given", what, t.cfg.Node)
	}
	damaged, idle := 0, 0
	for round := 0; ; round++ {
		var failures []string
		before, unknown := moved, 0
		for _, o := range origins {
			n, err := try(ctx, o)
			moved += n
			switch {
			case err == nil:
				return moved, nil
			case ctx.Err() != nil:
				return moved, context.Cause(ctx)
			case isDiskFull(err):
				return moved, err
			case isNotFound(err):
				unknown++
			case errors.Is(err, errdefs.ErrConflict):
				damaged++
			}
			t.log.WarnContext(ctx, "artifact fetch failed", slog.String("artifact", what), slog.String("from", o.String()),
				slog.Int64("bytes", n), slog.Any("err", err))
			failures = append(failures, fmt.Sprintf("%s: %v", o, err))
		}
		text := strings.Join(failures, "; ")
		if unknown == len(origins) {
			return moved, errdefs.NotFoundf("no source has %s: %s", what, text)
		}
		if idle++; moved > before {
			idle = 0
		}
		if round == maxRounds || damaged > maxDamaged || idle > 1 {
			return moved, errdefs.Unavailablef("%s cannot be fetched now: %s", what, text)
		}
		if !retry.Wait(ctx, retry.After(round)) {
			return moved, context.Cause(ctx)
		}
	}
}

// isDiskFull reports whether this node's disk is full.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
