package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
)

// Restore claims the directory, which fences lower generations, and restores the last backup into the empty directory dir. Errors:
// ErrNotFound if there is no backup, ErrConflict if a higher generation has claimed it. The context's diskclaim admits the writes.
func (v *Repository) Restore(ctx context.Context, dir, state string) (Info, error) {
	if err := v.Claim(ctx); err != nil {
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
	root *os.Root
	from *unpacker
	// open are the directories that may still get entries, which would change their times and inherit their ACLs.
	open []*entry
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
	if r.root, err = os.OpenRoot(dir); err != nil {
		return err
	}
	defer func() { _ = r.root.Close() }() // only a handle
	if r.from, err = newUnpacker(v); err != nil {
		return err
	}
	defer r.from.close()
	for {
		e, err := tree.read()
		if errors.Is(err, io.EOF) {
			return r.leave("")
		}
		if err == nil {
			err = r.leave(string(e.Path))
		}
		if err == nil {
			err = r.put(ctx, e)
		}
		if err != nil {
			return err
		}
	}
}

// leave sets the metadata of the open directories that do not contain path.
func (r *restorer) leave(path string) error {
	for len(r.open) > 0 {
		d := r.open[len(r.open)-1]
		if at := string(d.Path); path != "" && (at == "." || strings.HasPrefix(path, at+"/")) {
			return nil
		}
		r.open = r.open[:len(r.open)-1]
		f, err := r.root.Open(string(d.Path))
		if err != nil {
			return err
		}
		if err := errors.Join(give(f, d), f.Close(), r.root.Chtimes(string(d.Path), time.Unix(0, d.MTime), time.Unix(0, d.MTime))); err != nil {
			return err
		}
	}
	return nil
}

func (r *restorer) put(ctx context.Context, e *entry) error {
	if err := diskclaim.From(ctx).Use(diskclaim.EntryBytes); err != nil {
		return err
	}
	name := string(e.Path)
	switch {
	case e.Mode&syscall.S_IFMT == syscall.S_IFLNK:
		return errors.Join(r.root.Symlink(string(e.Target), name), r.root.Lchown(name, int(e.UID), int(e.GID)))
	case len(e.HardLink) > 0:
		return r.root.Link(string(e.HardLink), name)
	case e.Mode&syscall.S_IFMT != syscall.S_IFDIR:
		return r.file(ctx, e)
	case name != ".":
		if err := r.root.Mkdir(name, 0o700); err != nil {
			return err
		}
	}
	r.open = append(r.open, e)
	return nil
}

func give(f *os.File, e *entry) error {
	o := Metadata{UID: int(e.UID), GID: int(e.GID), Mode: e.Mode & 0o7777, Attrs: e.Attrs}
	return o.Apply(f)
}

// Metadata is a file's owner, mode and extended attributes.
type Metadata struct {
	UID, GID int
	Mode     uint32
	Attrs    map[string][]byte
}

// Apply applies the owner, the mode and then the attributes, because each step can clear what a later one sets.
func (o *Metadata) Apply(f *os.File) error {
	fd := int(f.Fd())
	if err := unix.Fchown(fd, o.UID, o.GID); err != nil {
		return err
	}
	if err := unix.Fchmod(fd, o.Mode); err != nil {
		return err
	}
	for name, value := range o.Attrs {
		if err := unix.Fsetxattr(fd, name, value, 0); err != nil && !errors.Is(err, unix.ENOTSUP) { // this file system may lack extended attributes
			return err
		}
	}
	return nil
}

func (r *restorer) file(ctx context.Context, e *entry) error {
	f, err := r.root.OpenFile(string(e.Path), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = r.contents(ctx, f, e)
	if err == nil {
		err = give(f, e)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	at := time.Unix(0, e.MTime)
	return r.root.Chtimes(string(e.Path), at, at)
}

func (r *restorer) contents(ctx context.Context, f *os.File, e *entry) error {
	if err := f.Truncate(e.Size); err != nil { // first, because XFS reserves up to twice the size of a file that writes extend
		return err
	}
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
