package checkpoint

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// A file's checksum is that of its frames (see extent.go), so a transfer computes it anyway. The first complete read of a file sets it, and
// every later one verifies it. A save therefore does not wait for it. The checksums are stored beside the manifest, where earlier releases
// ignore them.
const checksumFile = "checksums.json"

// ErrDamaged means that a checkpoint's file no longer has the content that was saved. It accompanies ErrUnavailable.
var ErrDamaged = errors.New("damaged")

// Checksums has the CRC-32C of files, by name.
type Checksums map[string]uint32

// storedChecksums is the content of checksumFile.
type storedChecksums struct {
	Files Checksums `json:"crc32c"`
	// Self covers Files, so that damage to this file does not condemn an intact checkpoint.
	Self uint32 `json:"self"`
}

func (c Checksums) sum() uint32 {
	raw, _ := json.Marshal(c) // never fails, and sorts the names
	return crc32.Checksum(raw, crc32.MakeTable(crc32.Castagnoli))
}

// readChecksums returns the checksums in a checkpoint's directory, and when they were last verified. It returns none if the file is
// missing or damaged.
func readChecksums(dir string) (Checksums, time.Time) {
	path := filepath.Join(dir, checksumFile)
	info, err := os.Stat(path)
	if err != nil || info.Size() > maxManifest {
		return Checksums{}, time.Time{}
	}
	var stored storedChecksums
	raw, err := os.ReadFile(path) //nolint:gosec // below our own directory
	if err != nil || json.Unmarshal(raw, &stored) != nil || stored.Files == nil || stored.Files.sum() != stored.Self {
		return Checksums{}, time.Time{}
	}
	return stored.Files, info.ModTime()
}

// writeChecksums stores the checksums of a checkpoint, unless it was removed.
func (s *Store) writeChecksums(e *entry) error {
	e.dirLock.Lock()
	defer e.dirLock.Unlock()
	if !s.isCurrent(e) {
		return nil
	}
	sums := s.checksums(e)
	raw, err := json.Marshal(storedChecksums{Files: sums, Self: sums.sum()})
	if err != nil {
		return err
	}
	return durable.Write(filepath.Join(s.path(e.manifest.ID), checksumFile), raw, fileMode)
}

func (s *Store) isCurrent(e *entry) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entries[e.manifest.ID] == e && !e.pendingDelete
}

func (s *Store) checksums(e *entry) Checksums {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(e.sums)
}

// sharedSumLocked returns the checksum that any checkpoint has for a shared file.
//
// Preconditions: s.mu is locked.
func (s *Store) sharedSumLocked(name string) (sum uint32, ok bool) {
	if !engine.IsShared(name) {
		return 0, false
	}
	for _, e := range s.entries {
		if sum, ok = e.sums[name]; ok {
			break
		}
	}
	return sum, ok
}

// checksum reads the first size bytes of a file. It calls progress with the size of each frame, and stops at its first error.
func checksum(ctx context.Context, path string, size int64, progress func(n int) error) (uint32, error) {
	f, err := os.Open(path) //nolint:gosec // a name of a manifest
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }() // read-only
	sum := newSum()
	err = frames(ctx, f, size, func(_ int64, frame []byte) error {
		_, _ = sum.Write(frame) // never fails
		return progress(len(frame))
	})
	return sum.Sum32(), err
}

func unpaced(int) error { return nil }

// verifyFile reads a file of a checkpoint, and verifies or sets its checksum.
func (s *Store) verifyFile(ctx context.Context, e *entry, name string, progress func(n int) error) error {
	got, err := checksum(ctx, filepath.Join(s.path(e.manifest.ID), stateDir, name), e.manifest.Files[name], progress)
	switch {
	case !s.isCurrent(e):
		return notFound(e.manifest.ID) // the path may belong to another checkpoint by now
	case errors.Is(err, io.EOF), errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.EIO):
		return s.markDamaged(e, name, fmt.Sprintf("cannot be read: %v", err))
	case err != nil:
		return fmt.Errorf("verify checkpoint %s: %w", e.manifest.ID, err)
	}
	return s.compare(e, name, got)
}

// compare verifies or sets a checksum after a complete read of a file.
func (s *Store) compare(e *entry, name string, got uint32) error {
	s.mu.Lock()
	want, known := e.sums[name]
	if !known {
		e.sums[name] = got
	}
	s.mu.Unlock()
	if known && got != want {
		return s.markDamaged(e, name, fmt.Sprintf("has the checksum %08x, and had %08x when it was saved", got, want))
	}
	return nil
}

// Verify reads a checkpoint and compares it with its checksums, at the speed of the disk. A file that has no checksum yet gets one.
// Errors: ErrDamaged, ErrNotFound.
func (s *Store) Verify(ctx context.Context, id string) error {
	h, err := s.Hold(id)
	if err != nil {
		return err
	}
	defer h.Release()
	for _, name := range h.Manifest.Names() {
		if err := h.Verify(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// Check verifies the files that have a checksum, before a guest starts from them. It skips a file that has passed within maxAge and was not
// modified since, so that many starts share one read. Errors: ErrDamaged, ErrNotFound.
func (s *Store) Check(ctx context.Context, id string, maxAge time.Duration) error {
	h, err := s.Hold(id)
	if err != nil {
		return err
	}
	defer h.Release()
	release, err := s.checks.Acquire(ctx, id)
	if err != nil {
		return fmt.Errorf("verify checkpoint %s: %w", id, err)
	}
	defer release()
	for name := range h.Checksums() {
		var modified time.Time
		if info, err := os.Stat(filepath.Join(h.Dir, name)); err == nil { // Verify reports a missing file
			modified = info.ModTime()
		}
		if last := h.entry.passed[name]; time.Since(last.at) < maxAge && modified.Equal(last.modified) {
			continue
		}
		if err := h.Verify(ctx, name); err != nil {
			return err
		}
		h.entry.passed[name] = pass{time.Now(), modified}
	}
	return h.Damage()
}

// pass is when a file has passed Check, and its modification time then.
type pass struct{ at, modified time.Time }

// Verify is Store.Verify for one file.
func (h *Held) Verify(ctx context.Context, name string) error {
	if err := h.Damage(); err != nil {
		return err
	}
	return h.store.verifyFile(ctx, h.entry, name, unpaced)
}

// Checksums returns the checksums that are known so far.
func (h *Held) Checksums() Checksums { return h.store.checksums(h.entry) }

// expected returns the checksum that a file of the import must have, if the source or this node knows it.
func (im *Import) expected(name string) (uint32, bool) {
	if sum, ok := im.head.Checksums[name]; ok {
		return sum, true
	}
	im.store.mu.Lock()
	defer im.store.mu.Unlock()
	return im.store.sharedSumLocked(name)
}

// keepIfIntact verifies a complete file that was linked, assembled from chunks or left by an earlier import. It deletes a damaged one, which
// the import then receives.
func (im *Import) keepIfIntact(ctx context.Context, name string) (kept bool, err error) {
	want, known := im.expected(name)
	if got, read := im.sums[name]; !known || read && got == want {
		return true, nil
	}
	dir, err := im.Dir()
	if err != nil {
		return false, err
	}
	got, err := checksum(ctx, filepath.Join(dir, name), im.head.Manifest.Files[name], unpaced)
	switch {
	case err == nil && got == want:
		im.sums[name] = got
		return true, nil
	case err != nil && !errors.Is(err, unix.EIO):
		return false, err
	}
	im.store.suspectShared(name)
	delete(im.sums, name)
	im.mu.Lock()
	delete(im.flushed, name)
	im.mu.Unlock()
	return false, os.Remove(filepath.Join(dir, name))
}

// accept records the checksum of a received file. It returns ErrConflict if the file had another one when it was saved.
func (im *Import) accept(name string, got uint32) error {
	if want, ok := im.head.Checksums[name]; ok && got != want {
		return errdefs.Conflictf("the source's copy is damaged: it has the checksum %08x, and had %08x when it was saved", got, want)
	}
	im.sums[name] = got
	return nil
}
