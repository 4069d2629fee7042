package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/image/delta"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
)

// Recorder turns the archives that a build sandbox produces after its steps into one layer per step. It omits the files that the node
// manages (/run/e2b, /etc/hostname, /etc/hosts, /etc/resolv.conf, and everything in /proc, /sys and /dev), and directories whose only
// change is their modification time. It is not safe for concurrent use.
type Recorder struct {
	store *Store
	last  *delta.Archive
	// files are the layers so far. Later layers may need to copy data from them.
	files []*os.File
}

// NewRecorder returns a Recorder for one sandbox that has no changes yet.
func (s *Store) NewRecorder() *Recorder { return &Recorder{store: s, last: delta.Empty()} }

// Add reads the archive of all changes since the sandbox started, and stores its difference from the previous archive as a layer. It
// returns Layer{} if there is no difference. Equal differences give the same layer. Errors: ErrInvalid for an archive that is malformed or
// exceeds the store's limits, ErrExhausted for a full disk. An error leaves the recorder unchanged.
func (r *Recorder) Add(ctx context.Context, archive io.Reader) (layer Layer, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("record a layer: %w", exhaustedIfFull(err))
		}
	}()
	work, err := os.MkdirTemp(r.store.TempDir(), "layer-")
	if err != nil {
		return Layer{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	spool, err := tree.NewSpool(work)
	if err != nil {
		return Layer{}, err
	}
	defer func() { err = errors.Join(err, spool.Close()) }()
	spool.Admit = diskclaim.From(ctx).Use
	next, err := delta.Read(ctx, archive, r.last, r.store.cfg.Limits, spool)
	if err != nil {
		return Layer{}, err
	}
	f, err := os.OpenFile(filepath.Join(work, "layer"), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o400) //nolint:gosec // a file of the store's own
	if err != nil {
		return Layer{}, err
	}
	layer, err = r.write(ctx, f, next)
	if err != nil || layer == (Layer{}) {
		return Layer{}, errors.Join(err, f.Close())
	}
	r.files = append(r.files, f)
	r.last = next
	return layer, nil
}

// write writes what is new in next to f and moves it into the store.
func (r *Recorder) write(ctx context.Context, f *os.File, next *delta.Archive) (Layer, error) {
	out := store.NewFileWriter(f, diskclaim.From(ctx))
	entries, err := next.Write(ctx, out, r.last, func(off, size int64) tree.Content {
		return tree.Extent{File: f, Off: off, Bytes: size}
	})
	if err != nil || entries == 0 {
		return Layer{}, err
	}
	if err := out.Flush(); err != nil {
		return Layer{}, err
	}
	layer := Layer{Digest: out.Digest(), Bytes: out.Size()}
	return layer, r.store.storeLayer(f, layer.Digest)
}

// Close closes the recorder's files. The layers stay in the store.
func (r *Recorder) Close() error {
	errs := make([]error, 0, len(r.files))
	for _, f := range r.files {
		errs = append(errs, f.Close())
	}
	r.files = nil
	return errors.Join(errs...)
}
