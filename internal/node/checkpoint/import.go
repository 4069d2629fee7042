package checkpoint

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

const (
	partialPrefix = ".partial-"
	partDir       = "part" // in a partial checkpoint: the file that is being received
	headFile      = "head.json"
	parcelFile    = "parcel"
	// partialAge is how long an abandoned partial checkpoint is retained.
	partialAge = time.Hour
	// spareBytes is the disk space that an import must leave free.
	spareBytes = 64 << 20
)

// Import is a checkpoint download. Its data survives an interruption or a restart, so that the next import of the same checkpoint resumes
// it. It is not safe for concurrent use.
type Import struct {
	// Reserve, if set, admits the bytes that are missing, once the header is known.
	Reserve func(bytes int64) error

	store *Store
	id    string
	head  *Head // nil until Begin, unless an earlier import left one
	at    *part // the next file
	done  bool
	// admitted means that the missing bytes have been admitted.
	admitted bool
	sums     Checksums // of the complete files that were read

	// Each complete file is synced once, in the background.
	flushing sync.WaitGroup
	mu       sync.Mutex
	flushErr error
	flushed  map[string]bool // includes files that are being synced
}

// Position is where an import resumes.
type Position struct {
	// File is the name of the next file. It is empty at the start, before the header is known.
	File string
	// Offset is how much of the file exists. Frames is the size of that part in the stream, in bytes.
	Offset, Frames int64
}

// part is a file that is being received.
type part struct {
	receiver
	pos Position
}

// Import starts or resumes the download of a checkpoint. It returns ErrInvalid for a bad ID, and ErrConflict if the checkpoint exists or is
// busy.
func (s *Store) Import(id string) (*Import, error) {
	if err := CheckID(id); err != nil {
		return nil, err
	}
	if !s.claim(id) {
		return nil, errdefs.Conflictf("checkpoint %s exists", id)
	}
	im := &Import{store: s, id: id, sums: Checksums{}, flushed: map[string]bool{}}
	if err := im.open(); err != nil {
		s.free(id)
		return nil, fmt.Errorf("get checkpoint %s: %w", id, classifyError(err))
	}
	return im, nil
}

func (im *Import) path() string { return filepath.Join(im.store.dir, partialPrefix+im.id) }

// open creates the partial checkpoint, or loads an existing one.
func (im *Import) open() error {
	for _, dir := range []string{im.path(), filepath.Join(im.path(), stateDir), filepath.Join(im.path(), partDir)} {
		if err := os.Mkdir(dir, dirMode); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	raw, err := os.ReadFile(filepath.Join(im.path(), headFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	head, err := ParseHead(raw)
	if err != nil || head.Manifest.ID != im.id {
		return im.Reset() // torn write
	}
	im.head = head
	return nil
}

// Begin sets the checkpoint's header, and links the shared files that the node has. Next skips those.
// ErrConflict means that the partial data belongs to a different checkpoint, and Reset discards it.
// ErrUnavailable means that the disk has too little space.
func (im *Import) Begin(head *Head) error {
	if head.Manifest.ID != im.id {
		return errdefs.Invalidf("requested checkpoint %s but received %s", im.id, head.Manifest.ID)
	}
	if im.head != nil {
		if !maps.Equal(im.head.Manifest.Files, head.Manifest.Files) || !im.head.Manifest.CreatedAt.Equal(head.Manifest.CreatedAt) {
			return errdefs.Conflictf("checkpoint %s differs from its partial download", im.id)
		}
		if head.Digests == nil { // a part of a file may be from the bucket
			head.Digests = im.head.Digests
		}
		im.head = head
		return nil
	}
	if err := im.admit(head.Manifest.Bytes - im.linkShared(&head.Manifest)); err != nil {
		return err
	}
	raw, err := json.Marshal(head)
	if err == nil {
		err = os.WriteFile(filepath.Join(im.path(), headFile), raw, fileMode)
	}
	if err != nil {
		return fmt.Errorf("get checkpoint %s: %w", im.id, classifyError(err))
	}
	im.head = head
	return nil
}

// admit checks and reserves the space for the bytes that are missing.
func (im *Import) admit(bytes int64) error {
	err := im.store.CheckSpace("checkpoint "+im.id, bytes)
	if err == nil && im.Reserve != nil {
		err = im.Reserve(bytes)
	}
	im.admitted = err == nil
	return err
}

// admitRest admits a resumed import, unless it lacks nothing.
func (im *Import) admitRest() error {
	if im.admitted {
		return nil
	}
	_, complete, _ := measure(filepath.Join(im.path(), stateDir)) // after an error, nothing counts as received
	_, begun, _ := measure(filepath.Join(im.path(), partDir))
	if missing := im.head.Manifest.Bytes - complete - begun; missing > 0 {
		return im.admit(missing)
	}
	return nil
}

// CheckSpace rejects data that does not fit on the disk, before the disk fills up. what names the data in the error.
func (s *Store) CheckSpace(what string, bytes int64) error {
	if s.Disk != nil {
		s.Disk.Grow(s.dir, bytes+spareBytes)
	}
	free, err := hoststat.FreeBytes(s.dir)
	if err != nil {
		return fmt.Errorf("get %s: %w", what, err)
	}
	if free < bytes+spareBytes {
		return fmt.Errorf("%w: the disk has %d MiB left: %s needs %d MiB, and %d MiB must stay free: %w", errdefs.ErrUnavailable,
			free>>20, what, bytes>>20, spareBytes>>20, unix.ENOSPC)
	}
	return nil
}

// Head returns the checkpoint's header, or nil if it is not known yet.
func (im *Import) Head() *Head { return im.head }

// Next returns where the import continues. more is false when all files are complete.
func (im *Import) Next(ctx context.Context) (pos Position, more bool, err error) {
	if im.head == nil {
		return Position{}, true, nil
	}
	if im.at != nil {
		return im.at.pos, true, nil
	}
	for _, name := range im.head.Manifest.Names() {
		complete := im.has(name)
		if complete {
			complete, err = im.keepIfIntact(ctx, name)
		}
		if complete {
			continue
		}
		if err == nil {
			if err := im.admitRest(); err != nil {
				return Position{}, false, err
			}
			im.at, err = im.openPart(ctx, name)
		}
		if err != nil {
			return Position{}, false, fmt.Errorf("get %s of checkpoint %s: %w", name, im.id, classifyError(err))
		}
		return im.at.pos, true, nil
	}
	return Position{}, false, nil
}

// has reports whether a file is complete.
func (im *Import) has(name string) bool {
	im.mu.Lock()
	flushed := im.flushed[name]
	im.mu.Unlock()
	if flushed {
		return true
	}
	info, err := os.Lstat(filepath.Join(im.path(), stateDir, name))
	return err == nil && info.Mode().IsRegular() && info.Size() == im.head.Manifest.Files[name]
}

// openPart opens an incomplete file and checksums its data. It discards data after the last complete segment.
func (im *Import) openPart(ctx context.Context, name string) (*part, error) {
	f, err := os.OpenFile(filepath.Join(im.path(), partDir, name), os.O_RDWR|os.O_CREATE, fileMode) //nolint:gosec // a plain name
	if err != nil {
		return nil, err
	}
	p := &part{receiver: receiver{f: f, size: im.head.Manifest.Files[name], sum: newSum()}, pos: Position{File: name}}
	info, err := f.Stat()
	if err == nil {
		p.pos.Offset = min(info.Size(), p.size)
		p.pos.Offset -= p.pos.Offset % segmentBytes
		err = f.Truncate(p.pos.Offset)
	}
	if err == nil {
		err = frames(ctx, f, p.pos.Offset, func(_ int64, frame []byte) error {
			_, _ = p.sum.Write(frame) // never fails
			p.pos.Frames += int64(len(frame))
			return nil
		})
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	p.next, p.begun = p.pos.Offset, p.pos.Offset
	return p, nil
}

// Receive reads the rest of the file that Next returned from a Held.Send stream, and returns the bytes transferred. ErrConflict means
// corruption in transit or on disk, and the file then restarts from offset 0.
func (im *Import) Receive(ctx context.Context, r io.Reader) (moved int64, err error) {
	p := im.at
	if p == nil {
		return 0, errdefs.Conflictf("checkpoint %s: no file is pending", im.id)
	}
	im.at = nil
	err = p.receive(ctx, r)
	if err == nil {
		err = im.checkDigest(ctx, p)
	}
	if err == nil {
		err = im.accept(p.pos.File, p.sum.Sum32())
	}
	if err == nil {
		im.flush(p)
		return p.moved, im.failed()
	}
	if errors.Is(err, errdefs.ErrConflict) {
		err = errors.Join(err, p.f.Truncate(0))
	}
	return p.moved, fmt.Errorf("get %s of checkpoint %s: %w", p.pos.File, im.id, classifyError(errors.Join(err, p.f.Close())))
}

// flush syncs a complete file and moves it into place, while the next file is received.
func (im *Import) flush(p *part) {
	name := p.pos.File
	im.mu.Lock()
	im.flushed[name] = true
	im.mu.Unlock()
	im.flushing.Go(func() {
		err := errors.Join(p.f.Sync(), p.f.Close())
		if err == nil {
			err = os.Rename(filepath.Join(im.path(), partDir, name), filepath.Join(im.path(), stateDir, name))
		}
		if err != nil {
			im.mu.Lock()
			defer im.mu.Unlock()
			im.flushErr = errors.Join(im.flushErr, fmt.Errorf("get %s of checkpoint %s: %w", name, im.id, classifyError(err)))
		}
	})
}

func (im *Import) failed() error {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.flushErr
}

// Dir returns the directory of the engine's files. Call it after Next has reported that all files are complete.
func (im *Import) Dir() (string, error) {
	im.flushing.Wait()
	return filepath.Join(im.path(), stateDir), im.failed()
}

// Commit adds the checkpoint and its parcel to the store, once all files are complete. change may modify the manifest. After an error the
// import is discarded.
func (im *Import) Commit(change func(*Manifest)) (Manifest, error) {
	im.flushing.Wait()
	st := &Staging{store: im.store, id: im.id, prefix: partialPrefix, sums: im.sums}
	err := im.failed()
	if err == nil {
		err = im.finalize()
	}
	im.done = true
	if err != nil {
		return Manifest{}, errors.Join(fmt.Errorf("commit checkpoint %s: %w", im.id, classifyError(err)), st.Discard())
	}
	m := im.head.Manifest
	m.Bytes = 0 // nothing is shared any more
	if change != nil {
		change(&m)
	}
	return im.store.Commit(st, m)
}

// finalize verifies the files and turns the directory into the layout of a checkpoint.
func (im *Import) finalize() error {
	files, _, err := measure(filepath.Join(im.path(), stateDir))
	if err != nil {
		return err
	}
	if !maps.Equal(files, im.head.Manifest.Files) {
		return errdefs.Conflictf("got the files %v: expected %v", files, im.head.Manifest.Files)
	}
	if err := errors.Join(os.RemoveAll(filepath.Join(im.path(), partDir)), os.Remove(filepath.Join(im.path(), headFile))); err != nil {
		return err
	}
	if len(im.head.Parcel) > 0 {
		if err := durable.Create(filepath.Join(im.path(), parcelFile), im.head.Parcel, fileMode); err != nil {
			return err
		}
	}
	return durable.SyncDir(filepath.Join(im.path(), stateDir))
}

// Reset discards everything that was received.
func (im *Import) Reset() error {
	im.closePart()
	im.head, im.sums, im.flushed, im.flushErr = nil, Checksums{}, map[string]bool{}, nil
	if err := os.RemoveAll(im.path()); err != nil {
		return fmt.Errorf("delete partial checkpoint %s: %w", im.id, err)
	}
	return im.open()
}

// closePart waits for pending syncs and closes the current file.
func (im *Import) closePart() {
	im.flushing.Wait()
	if im.at != nil {
		_ = im.at.f.Close() // its bytes are checked before they are used again
		im.at = nil
	}
}

// Close stops the import and keeps its data for the next one. After Commit it does nothing.
func (im *Import) Close() {
	if im.done {
		return
	}
	im.done = true
	im.closePart()
	im.store.free(im.id)
}

// Discard stops the import and deletes its data. After Commit it does nothing.
func (im *Import) Discard() error {
	if im.done {
		return nil
	}
	im.done = true
	im.closePart()
	return (&Staging{store: im.store, id: im.id, prefix: partialPrefix}).Discard()
}

// Sweep deletes partial checkpoints that have not been written to for an hour, and obsolete damaged ones.
func (s *Store) Sweep(ctx context.Context) error {
	list, err := os.ReadDir(s.dir)
	if err != nil {
		return fmt.Errorf("sweep checkpoints: %w", err)
	}
	for _, e := range list {
		if err := s.sweepQuarantine(e.Name()); err != nil {
			return fmt.Errorf("sweep checkpoints: %w", err)
		}
		id, partial := strings.CutPrefix(e.Name(), partialPrefix)
		if !partial || time.Since(lastModified(filepath.Join(s.dir, e.Name()))) < partialAge || !s.claim(id) {
			continue
		}
		s.log.InfoContext(ctx, "partial checkpoint deleted", slog.String("checkpoint_id", id))
		err := os.RemoveAll(filepath.Join(s.dir, e.Name()))
		s.free(id)
		if err != nil {
			return fmt.Errorf("sweep checkpoints: %w", err)
		}
	}
	return nil
}

// lastModified returns the latest modification time in a directory tree.
func lastModified(dir string) (last time.Time) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // skip deleted files
		}
		if info, err := e.Info(); err == nil && info.ModTime().After(last) {
			last = info.ModTime()
		}
		return nil
	})
	return last
}
