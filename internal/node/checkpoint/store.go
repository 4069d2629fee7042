package checkpoint

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
)

// The names inside the store's directory.
const (
	stateDir   = "state"
	removeMark = "removed" // marks a checkpoint for deletion after its last Release
	newPrefix  = ".new-"
	oldPrefix  = ".old-"
	dirMode    = 0o700
	fileMode   = 0o600
	blockSize  = 512 // of st_blocks, always
)

// Store is a directory of checkpoints.
type Store struct {
	// Disk, if set, is grown before a large import. Set it before the first use.
	Disk diskclaim.Grower

	dir string
	log *slog.Logger
	// scheduled wakes Scrub, and damaged wakes AwaitDamage. Both have capacity 1.
	scheduled, damaged chan struct{}
	checks             keylock.Set[string]

	mu      sync.Mutex
	entries map[string]*entry
	busy    map[string]bool        // IDs that are being created or removed
	removed int                    // counter for unique names of directories that are being removed
	digests map[string]knownDigest // by the name of a shared file; guarded by mu
}

// entry is one checkpoint. The Store's mutex guards it.
type entry struct {
	manifest      Manifest
	holds         int
	pendingDelete bool // hidden from lookups; the last Release deletes it

	sums Checksums
	// checkAt is when Scrub reads the files without a checksum or, with checkAll, all files.
	checkAt  time.Time
	checkAll bool
	// damage is the first failed verification. reported means that AwaitDamage has returned it.
	damage                error
	reported, quarantined bool
	// passed is guarded by the checkpoint's lock in Store.checks.
	passed map[string]pass

	// dirLock is held while the directory gets its checksums or is renamed.
	dirLock sync.Mutex
}

// New returns the store in a directory, which it creates if necessary. Recover loads its contents.
func New(dir string, log *slog.Logger) (*Store, error) {
	if !filepath.IsAbs(dir) {
		return nil, errdefs.Invalidf("checkpoint directory %.80q: expected an absolute path", dir)
	}
	if err := os.MkdirAll(dir, dirMode); err != nil {
		return nil, fmt.Errorf("create checkpoint directory: %w", err)
	}
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Store{
		dir: dir, log: log, scheduled: make(chan struct{}, 1), damaged: make(chan struct{}, 1), entries: map[string]*entry{}, busy: map[string]bool{},
	}, nil
}

// Staging is a checkpoint that is being created.
type Staging struct {
	store  *Store
	id     string
	prefix string // of its directory's name; empty means newPrefix
	origin string
	bytes  int64
	sums   Checksums
	done   bool
}

// Begin starts a checkpoint. It returns ErrInvalid for a bad ID and ErrConflict for an existing one.
func (s *Store) Begin(id string) (*Staging, error) {
	if err := CheckID(id); err != nil {
		return nil, err
	}
	if !s.claim(id) {
		return nil, errdefs.Conflictf("checkpoint %s exists", id)
	}
	st := &Staging{store: s, id: id}
	err := os.RemoveAll(st.path()) // left over from a failed attempt
	if err == nil {
		err = os.Mkdir(st.path(), dirMode)
	}
	if err == nil {
		err = os.Mkdir(st.Dir(), dirMode)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("begin checkpoint %s: %w", id, classifyError(err)), st.Discard())
	}
	return st, nil
}

func (st *Staging) path() string {
	return filepath.Join(st.store.dir, cmp.Or(st.prefix, newPrefix)+st.id)
}

// claim marks an ID as busy. It reports false if the ID is taken.
func (s *Store) claim(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[id] != nil || s.busy[id] {
		return false
	}
	s.busy[id] = true
	return true
}

// Dir returns the empty directory for the engine's files.
func (st *Staging) Dir() string { return filepath.Join(st.path(), stateDir) }

// LinkFrom hard-links the files of a held checkpoint into the staging directory.
func (st *Staging) LinkFrom(h *Held) error {
	if err := h.Damage(); err != nil {
		return err
	}
	for name := range h.Manifest.Files {
		if err := os.Link(filepath.Join(h.Dir, name), filepath.Join(st.Dir(), name)); err != nil {
			return fmt.Errorf("copy checkpoint %s to %s: %w", h.Manifest.ID, st.id, classifyError(err))
		}
	}
	err := durable.SyncDir(st.Dir())
	if err != nil {
		return fmt.Errorf("copy checkpoint %s to %s: %w", h.Manifest.ID, st.id, classifyError(err))
	}
	st.origin, st.bytes, st.sums = cmp.Or(h.Manifest.Origin, h.Manifest.ID), h.Manifest.Bytes, h.Checksums()
	return nil
}

// Discard deletes an uncommitted checkpoint. After Commit it does nothing.
func (st *Staging) Discard() error {
	if st.done {
		return nil
	}
	st.done = true
	err := os.RemoveAll(st.path())
	st.store.free(st.id)
	if err != nil {
		return fmt.Errorf("discard checkpoint %s: %w", st.id, err)
	}
	return nil
}

// Commit adds a checkpoint to the store durably. The caller must have synced the files in its directory. If m.Bytes is not above zero,
// Commit measures it. After an error the staging is discarded.
func (s *Store) Commit(st *Staging, m Manifest) (Manifest, error) {
	m.ID, m.Format, m.Origin = st.id, manifestFormat, st.origin
	if st.bytes > 0 {
		m.Bytes = st.bytes
	}
	err := st.complete(&m)
	if err == nil {
		err = os.Rename(st.path(), s.path(st.id))
	}
	if err != nil {
		return Manifest{}, errors.Join(fmt.Errorf("commit checkpoint %s: %w", st.id, classifyError(err)), st.Discard())
	}
	st.done = true
	s.mu.Lock()
	s.addLocked(&m, st.sums, time.Time{})
	delete(s.busy, m.ID)
	s.mu.Unlock()
	if err := durable.SyncDir(s.dir); err != nil {
		return Manifest{}, errors.Join(fmt.Errorf("commit checkpoint %s: %w", m.ID, classifyError(err)), s.Remove(m.ID))
	}
	return m, nil
}

// complete writes and syncs the manifest. The engine has already synced its own files.
func (st *Staging) complete(m *Manifest) error {
	if m.CreatedAt.IsZero() {
		m.CreatedAt = time.Now().UTC().Round(0)
	}
	var bytes int64
	var err error
	if m.Files, bytes, err = measure(st.Dir()); err != nil {
		return err
	}
	if m.SharedBytes, err = measureShared(st.Dir(), m.Files); err != nil {
		return err
	}
	if m.Bytes <= 0 {
		m.Bytes = bytes
	}
	if err := m.check(); err != nil {
		return err
	}
	raw, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", manifestFile, err)
	}
	if err := durable.Create(filepath.Join(st.path(), manifestFile), raw, fileMode); err != nil {
		return err
	}
	return durable.SyncDir(st.path())
}

// measure returns the size of each file in a directory, and their total disk usage.
func measure(dir string) (files map[string]int64, bytes int64, err error) {
	list, err := os.ReadDir(dir)
	if err != nil {
		return nil, 0, err
	}
	files = make(map[string]int64, len(list))
	for _, e := range list {
		info, err := e.Info()
		if err != nil {
			return nil, 0, err
		}
		st, ok := info.Sys().(*syscall.Stat_t)
		if !ok || !info.Mode().IsRegular() {
			return nil, 0, errdefs.Invalidf("%s is not a regular file", filepath.Join(dir, e.Name()))
		}
		files[e.Name()] = info.Size()
		bytes += st.Blocks * blockSize
	}
	return files, bytes, nil
}

// Get returns the manifest of a checkpoint, or ErrNotFound. The manifest's maps are shared and must not be modified.
func (s *Store) Get(id string) (Manifest, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[id]
	if e == nil || e.pendingDelete {
		return Manifest{}, notFound(id)
	}
	return e.manifest, nil
}

// List returns all manifests, ordered by ID.
func (s *Store) List() []Manifest {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]Manifest, 0, len(s.entries))
	for _, e := range s.entries {
		if !e.pendingDelete {
			out = append(out, e.manifest)
		}
	}
	slices.SortFunc(out, func(x, y Manifest) int { return cmp.Compare(x.ID, y.ID) })
	return out
}

// Bytes returns the total size of all checkpoints. Shared files are counted once, and reflinked blocks for each checkpoint.
func (s *Store) Bytes() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	counted := map[string]bool{}
	sum := int64(0)
	for _, e := range s.entries {
		origin := cmp.Or(e.manifest.Origin, e.manifest.ID)
		if counted[origin] {
			continue
		}
		counted[origin] = true
		sum += e.manifest.Bytes
		for name, bytes := range e.manifest.SharedBytes {
			if counted[name] {
				sum -= bytes
			}
			counted[name] = true
		}
	}
	return sum
}

// Held is a checkpoint that is pinned until Release.
type Held struct {
	Manifest Manifest
	// Dir has the engine's files.
	Dir     string
	release func()
	store   *Store
	entry   *entry
}

// Nothing returns a placeholder for no checkpoint. Its Dir is empty.
func Nothing() *Held { return &Held{release: func() {}} }

// Release unpins the checkpoint. Further calls do nothing.
func (h *Held) Release() { h.release() }

// Hold pins a checkpoint until it is released. It returns ErrNotFound if there is none.
func (s *Store) Hold(id string) (*Held, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[id]
	if e == nil || e.pendingDelete {
		return nil, notFound(id)
	}
	e.holds++
	return &Held{
		Manifest: e.manifest, Dir: filepath.Join(s.path(id), stateDir), release: sync.OnceFunc(func() { s.release(id, e) }), store: s, entry: e,
	}, nil
}

func (s *Store) release(id string, e *entry) {
	s.mu.Lock()
	e.holds--
	last := e.pendingDelete && e.holds == 0
	if last {
		delete(s.entries, id)
		s.busy[id] = true
	}
	s.mu.Unlock()
	if !last {
		return
	}
	if err := s.deleteDir(id, e); err != nil {
		s.log.Warn("checkpoint not deleted", slog.String("checkpoint_id", id), slog.Any("err", err))
	}
}

// Remove deletes a checkpoint. A pinned checkpoint is hidden immediately, and deleted by its last Release or the next Recover. Removing a
// missing checkpoint is not an error.
func (s *Store) Remove(id string) error {
	if err := CheckID(id); err != nil {
		return err
	}
	s.mu.Lock()
	e := s.entries[id]
	if e == nil || e.pendingDelete {
		s.mu.Unlock()
		return nil
	}
	held := e.holds > 0
	e.pendingDelete = true
	if !held {
		delete(s.entries, id)
		s.busy[id] = true
	}
	s.mu.Unlock()
	if !held {
		return s.deleteDir(id, e)
	}
	err := durable.Create(filepath.Join(s.path(id), removeMark), nil, fileMode)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the last Release has already deleted it
	}
	if err == nil {
		err = durable.SyncDir(s.path(id))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("mark checkpoint %s as removed: %w", id, err)
	}
	return nil
}

// deleteDir renames a checkpoint out of the store and then deletes it.
//
// Preconditions: the caller has marked the ID as busy. deleteDir frees it.
func (s *Store) deleteDir(id string, e *entry) error {
	s.mu.Lock()
	quarantined := e.quarantined
	s.removed++
	old := filepath.Join(s.dir, oldPrefix+id+"."+strconv.Itoa(s.removed))
	s.mu.Unlock()
	e.dirLock.Lock()
	var err error
	if quarantined {
		err = s.moveToQuarantine(id)
	} else {
		err = os.Rename(s.path(id), old)
	}
	e.dirLock.Unlock()
	s.free(id)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove checkpoint %s: %w", id, err)
	}
	if err := errors.Join(durable.SyncDir(s.dir), os.RemoveAll(old)); err != nil {
		return fmt.Errorf("remove checkpoint %s: %w", id, err)
	}
	return nil
}

// Recover loads the complete checkpoints, leaves partial imports to Sweep and deletes other leftovers. Call it once, before any other
// method.
func (s *Store) Recover(ctx context.Context) error {
	list, err := os.ReadDir(s.dir)
	if err != nil {
		return fmt.Errorf("read checkpoints: %w", err)
	}
	for _, e := range list {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("read checkpoints: %w", err)
		}
		if err := s.recoverOne(ctx, e.Name()); err != nil {
			return err
		}
	}
	return s.Sweep(ctx)
}

func (s *Store) recoverOne(ctx context.Context, name string) error {
	path := filepath.Join(s.dir, name)
	m, err := s.read(name)
	if err == nil {
		sums, verifiedAt := readChecksums(path)
		s.mu.Lock()
		s.addLocked(&m, sums, verifiedAt)
		s.mu.Unlock()
		return nil
	}
	ours := CheckID(name) == nil
	switch {
	case !ours && !strings.HasPrefix(name, newPrefix) && !strings.HasPrefix(name, oldPrefix):
		return nil // not ours, or a partial import that Sweep handles
	case !ours || errors.Is(err, errRemoved):
	case errors.Is(err, errdefs.ErrInvalid) || errors.Is(err, fs.ErrNotExist):
		s.log.WarnContext(ctx, "damaged checkpoint deleted", slog.String("checkpoint_id", name), slog.Any("err", err))
	default:
		s.log.ErrorContext(ctx, "unreadable checkpoint skipped", slog.String("checkpoint_id", name), slog.Any("err", err))
		return nil
	}
	if err := os.RemoveAll(path); err != nil {
		return fmt.Errorf("delete leftover %s: %w", path, err)
	}
	return nil
}

var errRemoved = errors.New("it was removed")

// read returns the manifest of a directory that contains a complete checkpoint.
func (s *Store) read(name string) (Manifest, error) {
	if err := CheckID(name); err != nil {
		return Manifest{}, err
	}
	path := s.path(name)
	if _, err := os.Lstat(filepath.Join(path, removeMark)); err == nil {
		return Manifest{}, errRemoved
	}
	info, err := os.Stat(filepath.Join(path, manifestFile))
	if err != nil {
		return Manifest{}, err
	}
	if info.Size() > maxManifest {
		return Manifest{}, errdefs.Invalidf("%s has %d bytes: expected at most %d", manifestFile, info.Size(), maxManifest)
	}
	raw, err := os.ReadFile(filepath.Join(path, manifestFile)) //nolint:gosec // below our own directory
	if err != nil {
		return Manifest{}, err
	}
	m, err := parseManifest(raw)
	if err != nil {
		return Manifest{}, err
	}
	if m.ID != name {
		return Manifest{}, errdefs.Invalidf("%s names checkpoint %s", manifestFile, m.ID)
	}
	for file, size := range m.Files {
		st, err := os.Lstat(filepath.Join(path, stateDir, file))
		switch {
		case err != nil:
			return Manifest{}, err
		case !st.Mode().IsRegular() || st.Size() != size:
			return Manifest{}, errdefs.Invalidf("%s has %d bytes, and had %d when it was saved", file, st.Size(), size)
		}
	}
	return m, nil
}

func (s *Store) path(id string) string { return filepath.Join(s.dir, id) }

func (s *Store) free(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.busy, id)
}

func notFound(id string) error { return errdefs.NotFoundf("checkpoint %.80q is not on this node", id) }

// classifyError turns a full disk into ErrUnavailable.
func classifyError(err error) error {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fmt.Errorf("%w: the disk is full: %w", errdefs.ErrUnavailable, err)
	}
	return err
}
