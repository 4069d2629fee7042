package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// Restore fences lower generations, and restores the last backup into the empty directory dir. Errors:
// ErrNotFound if there is no backup, ErrConflict if a higher generation has claimed it. The context's diskclaim admits the writes.
func (v *Repository) Restore(ctx context.Context, dir, state string) (Info, error) {
	if err := v.Fence(ctx); err != nil {
		return Info{}, err
	}
	all, err := v.listIfOwner(ctx)
	if err != nil {
		return Info{}, err
	}
	if len(all) == 0 {
		return Info{}, errdefs.NotFoundf("it has no copy yet")
	}
	name := all[len(all)-1]
	h, err := v.head(ctx, name)
	if err != nil {
		return Info{}, err
	}
	if err := v.fetchTree(ctx, name, filepath.Join(state, nextTree)); err != nil {
		return Info{}, err
	}
	if err := v.fill(ctx, dir, filepath.Join(state, nextTree)); err != nil {
		return Info{}, err
	}
	return h.Info, saveCache(state, name, h)
}

func (v *Repository) fetchTree(ctx context.Context, name, to string) error {
	body, err := v.Store.GetSealed(ctx, v.Prefix+"trees/"+name, 0, v.Key)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()                                  // read-only
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600) //nolint:gosec // a path of ours
	if err != nil {
		return err
	}
	_, err = io.Copy(diskclaim.Writer(ctx, f), body)
	return errors.Join(err, f.Close())
}

// restorer is the state of one restore.
type restorer struct {
	filetree.Extractor
	from *unpacker
}

func (v *Repository) fill(ctx context.Context, dir, list string) error {
	f, err := os.Open(list) //nolint:gosec // a path of ours
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	tree, err := readTree(f)
	if err != nil {
		return err
	}
	defer tree.close()
	r := &restorer{}
	if r.Root, err = os.OpenRoot(dir); err != nil {
		return err
	}
	defer func() { _ = r.Root.Close() }() // only a handle
	if r.from, err = newUnpacker(v); err != nil {
		return err
	}
	defer r.from.close()
	for {
		e, err := tree.read()
		if errors.Is(err, io.EOF) {
			return r.Finish()
		}
		if err == nil {
			err = r.put(ctx, e)
		}
		if err != nil {
			return err
		}
	}
}

func (r *restorer) put(ctx context.Context, e *entry) error {
	if err := diskclaim.From(ctx).Use(diskclaim.EntryBytes); err != nil {
		return err
	}
	name := string(e.Path)
	m := filetree.Metadata{UID: int(e.UID), GID: int(e.GID), Mode: e.Mode, Attrs: e.Attrs, ModTime: time.Unix(0, e.MTime)}
	switch {
	case e.Mode&syscall.S_IFMT == syscall.S_IFLNK:
		return r.Symlink(string(e.Target), name, m)
	case len(e.HardLink) > 0:
		return r.Root.Link(string(e.HardLink), name)
	case e.Mode&syscall.S_IFMT == syscall.S_IFDIR:
		return r.Dir(name, m)
	}
	f, err := r.Create(name, e.Size)
	if err != nil {
		return err
	}
	return errors.Join(r.contents(ctx, f, e), r.CloseWith(f, name, m))
}

func (r *restorer) contents(ctx context.Context, f *os.File, e *entry) error {
	at := int64(0)
	for i := range e.Chunks {
		p := &e.Chunks[i]
		if p.Pack != "" {
			data, err := r.from.read(ctx, p)
			if err == nil {
				err = diskclaim.From(ctx).Use(p.Size)
			}
			if err != nil {
				return err
			}
			if _, err := f.WriteAt(data, at); err != nil {
				return err
			}
		}
		at += p.Size
	}
	return f.Truncate(e.Size)
}
