package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// The local cache of the last backup's metadata.
const (
	lastHead = "copy.json"
	lastTree = "copy.tree"
	nextTree = "copy.next"
)

// last is the backup that the next one is compared with.
type last struct {
	Name string `json:"name"`
	Head head   `json:"head"`
	tree *treeReader
	file *os.File
}

func (l *last) close() {
	if l.tree != nil {
		l.tree.close()
	}
	if l.file != nil {
		_ = l.file.Close() // read-only
	}
}

// loadCache loads the cached last backup if it still exists in the store. Without it, everything is uploaded.
func loadCache(state string, present []string) *last {
	l := &last{tree: &treeReader{}}
	raw, err := os.ReadFile(filepath.Join(state, lastHead)) //nolint:gosec // a path of ours
	if err != nil || json.Unmarshal(raw, l) != nil || !slices.Contains(present, l.Name) {
		return &last{tree: &treeReader{}}
	}
	f, err := os.Open(filepath.Join(state, lastTree)) //nolint:gosec // a path of ours
	if err != nil {
		return &last{tree: &treeReader{}}
	}
	tree, err := readTree(f)
	if err != nil {
		_ = f.Close() // read-only
		return &last{tree: &treeReader{}}
	}
	l.tree, l.file = tree, f
	return l
}

// fetchLast caches the last backup if this host has no cache, so that unchanged data is not uploaded again.
func (v *Repository) fetchLast(ctx context.Context, present []string, state string) error {
	if _, err := os.Stat(filepath.Join(state, lastHead)); len(present) == 0 || err == nil {
		return nil
	}
	name := present[len(present)-1]
	h, err := v.head(ctx, name)
	if err == nil {
		err = v.fetchTree(ctx, name, filepath.Join(state, nextTree))
	}
	if err != nil {
		return err
	}
	return saveCache(state, name, h)
}

// saveCache caches a backup's header and its tree, which is in nextTree. An interruption leaves the cache empty.
func saveCache(state, name string, h *head) error {
	raw, err := json.Marshal(last{Name: name, Head: *h})
	if err != nil {
		return err
	}
	at := filepath.Join(state, lastHead)
	if err := os.Remove(at); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := durable.Move(filepath.Join(state, nextTree), filepath.Join(state, lastTree)); err != nil {
		return err
	}
	return os.WriteFile(at, raw, 0o600)
}

// saver is the state of one backup.
type saver struct {
	repo    *Repository
	last    *last
	tree    *treeWriter
	packer  *packer
	head    head
	changed bool
	// racy is the time from which a file's ctime is too recent to reveal further changes.
	racy int64
	// links has the first path of each hard-linked file, by inode.
	links map[uint64][]byte
	buf   []byte
	// merge rewrites small packs into fewer large ones.
	merge bool
}

// Save backs up a directory if it has changed, and returns the latest backup. Applications may write to the directory concurrently. Each
// file is consistent if it stays unchanged for as long as it takes to read. state is a directory for the local cache. It returns
// ErrConflict if another host has claimed the directory.
func (v *Repository) Save(ctx context.Context, dir, state string) (Info, error) {
	present, err := v.listIfOwner(ctx)
	if err != nil {
		return Info{}, err
	}
	if err := v.fetchLast(ctx, present, state); err != nil {
		return Info{}, err
	}
	s := &saver{repo: v, last: loadCache(state, present), links: make(map[uint64][]byte), buf: make([]byte, chunkBytes)}
	defer s.last.close()
	s.merge = manySmall(s.last.Head.Packs)
	now := time.Now()
	s.head = head{Format: format, Info: Info{Time: now.UTC()}, Packs: make(map[string]usage)}
	s.racy = now.Add(-time.Second).UnixNano()
	if s.packer, err = newPacker(v); err != nil {
		return Info{}, err
	}
	if s.tree, err = newTree(filepath.Join(state, nextTree)); err != nil {
		return Info{}, err
	}
	defer func() { _ = s.tree.file.Close() }() // already uploaded, or not needed
	if err := s.walk(ctx, dir); err != nil {
		return Info{}, err
	}
	if old := &s.last.Head; !s.changed && s.last.Name != "" && old.Files == s.head.Files {
		old.Time = s.head.Time
		return old.Info, nil
	}
	return s.finish(ctx, present, state)
}

// finish uploads the remaining data and commits the backup.
func (s *saver) finish(ctx context.Context, present []string, state string) (Info, error) {
	if err := s.packer.flush(ctx); err != nil {
		return Info{}, err
	}
	for name, u := range s.head.Packs {
		if u.Size = s.packer.sizes[name]; u.Size == 0 {
			u.Size = s.last.Head.Packs[name].Size
		}
		s.head.Packs[name] = u
	}
	number := int64(1)
	if len(present) > 0 {
		var generation int64
		if _, err := fmt.Sscanf(present[len(present)-1], "%d-%d", &generation, &number); err != nil {
			return Info{}, err
		}
		number++
	}
	name := nameOf(s.repo.Generation, number)
	tree, size, err := s.tree.end()
	if err != nil {
		return Info{}, err
	}
	if err := s.repo.Store.Put(ctx, s.repo.Prefix+"trees/"+name, tree, size, s.repo.Key); err != nil {
		return Info{}, err
	}
	s.head.Moved = s.packer.moved + size
	if _, err := s.repo.commit(ctx, name, &s.head); err != nil {
		return Info{}, err
	}
	return s.head.Info, errors.Join(saveCache(state, name, &s.head), s.repo.prune(ctx))
}

// walk backs up everything in a directory.
func (s *saver) walk(ctx context.Context, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // read-only
	info, err := root.Lstat(".")
	if err != nil {
		return err
	}
	if err := s.entry(ctx, root, info, "."); err != nil {
		return err
	}
	return filetree.Walk(ctx, root, s.entry)
}

// entry records a file, directory or symlink, and skips other types. The file is in root under the base name of its path.
func (s *saver) entry(ctx context.Context, root *os.Root, info fs.FileInfo, path string) error {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return errdefs.Unsupportedf("this system does not provide file metadata")
	}
	e := &entry{Path: []byte(path), Mode: st.Mode, UID: st.Uid, GID: st.Gid, MTime: st.Mtim.Nano(), CTime: st.Ctim.Nano(), Inode: st.Ino}
	old, err := s.last.tree.find(e.Path)
	if err != nil {
		return err
	}
	switch info.Mode().Type() { //nolint:exhaustive // other types are skipped
	case 0:
		e.Size = st.Size
		if first, met := s.links[st.Ino]; met && st.Nlink > 1 {
			e.HardLink, e.Size = first, 0
			break
		}
		if st.Nlink > 1 {
			s.links[st.Ino] = e.Path
		}
		err = s.file(ctx, root, filepath.Base(path), e, old)
	case fs.ModeDir:
		e.Attrs, err = attrsOf(root, filepath.Base(path), syscall.O_DIRECTORY)
	case fs.ModeSymlink:
		e.MTime = 0 // which is not restored
		var target string
		target, err = root.Readlink(filepath.Base(path))
		e.Target = []byte(target)
	default:
		return nil
	}
	if err != nil {
		return err
	}
	s.changed = s.changed || old == nil || !e.equal(old)
	s.count(e)
	return s.tree.add(e)
}

func (s *saver) count(e *entry) {
	s.head.Files++
	s.head.Bytes += e.Size
	for i := range e.Chunks {
		if p := &e.Chunks[i]; p.Pack != "" {
			u := s.head.Packs[p.Pack]
			u.Live += p.Length
			s.head.Packs[p.Pack] = u
		}
	}
}
