package volume

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/origin"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// A saved sandbox can resume only with the files that it had open. It lists them in SANDBOX.json, in a directory that sandboxes do not see.
// Before the file API deletes or replaces a listed file, it puts a copy there. A hard link would make the file look renamed to running guests.
const (
	retainedDir = "retained"
	listSuffix  = ".json"
)

// retainedPath returns that directory. It is next to the volume's files if the driver has such a place, and then all nodes share it.
func (k *Manager) retainedPath(d driver, id types.VolumeID) string {
	switch d := d.(type) {
	case *directory:
		return filepath.Join(d.dir, string(id), retainedDir)
	case *remoteDriver:
		return filepath.Join(d.dir, string(id), retainedDir)
	}
	return filepath.Join(k.cfg.Dir, string(id)+"."+retainedDir)
}

// Retain replaces the list of files that a sandbox's checkpoints have open in a volume, and deletes the copies that no sandbox needs any more.
func (k *Manager) Retain(ctx context.Context, id types.VolumeID, sandbox types.SandboxID, files []engine.OpenFile) error {
	d, err := k.recordedDriver(id)
	if err != nil {
		return err
	}
	update := func(context.Context) error { return ignoreGone(putList(k.retainedPath(d, id), sandbox, files)) } // the volume may be gone
	if remote, ok := d.(*remoteDriver); ok {
		return remote.use(ctx, update)
	}
	return update(ctx)
}

func putList(dir string, sandbox types.SandboxID, files []engine.OpenFile) error {
	name := filepath.Join(dir, string(sandbox)+listSuffix)
	text, err := json.Marshal(files)
	switch old, _ := os.ReadFile(name); { //nolint:gosec // our own directory
	case err != nil || slices.Equal(old, text):
		return err
	case len(files) == 0:
		err = os.Remove(name)
	default:
		_ = os.Mkdir(dir, 0o700) // the write reports a missing one
		err = durable.Write(name, text, 0o600)
	}
	if err != nil {
		return err
	}
	copies, err := os.ReadDir(dir) // before the lists, because a copy is newer than its list
	if copies = slices.DeleteFunc(copies, func(e fs.DirEntry) bool { return strings.Contains(e.Name(), ".") }); len(copies) == 0 {
		return err
	}
	needed, err := readLists(dir)
	for _, e := range copies {
		if _, ok := needed[e.Name()]; !ok && err == nil {
			err = ignoreGone(os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// readLists returns the files of all lists by their keys.
func readLists(dir string) (map[string]engine.OpenFile, error) {
	all := map[string]engine.OpenFile{}
	entries, err := os.ReadDir(dir)
	err = ignoreGone(err)
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), listSuffix) {
			continue
		}
		var files []engine.OpenFile
		text, readErr := os.ReadFile(filepath.Join(dir, e.Name())) //nolint:gosec // our own directory
		if readErr == nil {
			readErr = json.Unmarshal(text, &files)
		}
		err = errors.Join(err, ignoreGone(readErr))
		for _, f := range files {
			all[f.Key()] = f
		}
	}
	return all, err
}

// retainer makes the copies for one request.
type retainer struct {
	cfg    *Config
	source Source
	// byName has the listed files under each element of their paths. listed is the state of their directory at that time.
	byName map[string][]engine.OpenFile
	listed fs.FileInfo
}

// beforeRemoval copies the listed files at and below a name. It only logs a failure, because the request must still work.
func (r *retainer) beforeRemoval(in *os.Root, name string) {
	err := r.refresh()
	if candidates := r.byName[path.Base(name)]; len(candidates) > 0 {
		if target, missing := in.Lstat(name); missing == nil {
			err = errors.Join(err, Source{Dir: r.source.Dir}.inRoot(func(root *os.Root) error { return r.copyWithin(root, target, candidates) }))
		}
	}
	if err != nil {
		r.cfg.Log.Warn("open file of a paused sandbox not retained", slog.String("dir", r.source.Retained), slog.Any("err", err))
	}
}

// refresh reads the lists if they have changed.
func (r *retainer) refresh() error {
	now, err := os.Stat(r.source.Retained)
	if err != nil || r.listed != nil && now.ModTime().Equal(r.listed.ModTime()) {
		return ignoreGone(err)
	}
	files, err := readLists(r.source.Retained)
	r.byName, r.listed = map[string][]engine.OpenFile{}, now
	for _, f := range files {
		for element := range strings.SplitSeq(f.Path, "/") {
			r.byName[element] = append(r.byName[element], f)
		}
	}
	return err
}

// copyWithin copies the files that are the target or below it. It compares inodes, because a request's path can have symbolic links.
func (r *retainer) copyWithin(root *os.Root, target fs.FileInfo, files []engine.OpenFile) (err error) {
	for _, f := range files {
		for at := f.Path; at != path.Dir(at); at = path.Dir(at) {
			if info, missing := root.Lstat(at); missing == nil && os.SameFile(info, target) {
				err = errors.Join(err, ignoreGone(r.copyOne(root, f)))
				break
			}
		}
	}
	return err
}

func (r *retainer) copyOne(root *os.Root, f engine.OpenFile) error {
	to := filepath.Join(r.source.Retained, f.Key())
	if f.Dir {
		return durable.Write(to, nil, 0o600)
	}
	info, err := root.Lstat(f.Path)
	if err != nil || !info.Mode().IsRegular() {
		return err
	}
	from, err := root.OpenFile(f.Path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }() // read-only
	if !origin.Is(from, f.Inode, f.Born) {
		return nil // an earlier request has replaced it
	}
	return durable.Replace(to, info.Mode().Perm(), func(copied *os.File) error {
		st := statOf(info)
		_ = copied.Chown(int(st.Uid), int(st.Gid)) // some file systems have no owners
		if sparse.Reflink(copied, 0, from, 0, info.Size()) == nil {
			return nil
		}
		if free, err := r.cfg.Disk.Available(r.source.Retained); err != nil || free < st.Blocks*512 {
			return cmp.Or(err, errdefs.Exhaustedf("no disk space for a copy of %.200q", f.Path))
		}
		_, err := sparse.Clone(copied, from)
		return err
	})
}
