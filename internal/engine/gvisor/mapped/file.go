package mapped

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
)

// live counts the bytes of bases that the guest uses.
var live atomic.Int64 //nolint:gochecknoglobals // a sentry has one guest

// Bytes returns how much of the guest's memory is in bases, and so not in the sentry's memory file.
func Bytes() int64 { return live.Load() }

// baseSet has the open bases of one table.
type baseSet struct {
	// mu is held from dropping a reference until the check for remaining ones.
	mu    sync.Mutex
	own   *pgalloc.MemoryFile
	names []string
	files []*baseFile
}

// baseFile is a read-only memmap.File.
type baseFile struct {
	memmap.DefaultMemoryType
	memmap.NoBufferedIOFallback

	set   *baseSet
	index int
	fd    int
	data  []byte
}

func openBases(o *Offer) (*baseSet, error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	if len(o.Files) != len(o.Bases) {
		return nil, fmt.Errorf("got %d files for %d bases", len(o.Files), len(o.Bases))
	}
	set := &baseSet{names: o.Bases}
	for i, f := range o.Files {
		b := &baseFile{set: set, index: i}
		if err := b.open(f); err != nil {
			set.close()
			return nil, fmt.Errorf("map a base: %w", err)
		}
		set.files = append(set.files, b)
	}
	for _, e := range o.Extents {
		if e.End > int64(len(set.files[e.Base].data)) {
			set.close()
			return nil, fmt.Errorf("a base ends before offset %d", e.End)
		}
	}
	return set, nil
}

func (b *baseFile) open(f *os.File) (err error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return err
	}
	if b.fd, err = unix.Dup(int(f.Fd())); err != nil { // the control server closes f
		return err
	}
	if b.data, err = unix.Mmap(b.fd, 0, int(st.Size), unix.PROT_READ, unix.MAP_SHARED); err != nil {
		return errors.Join(err, unix.Close(b.fd))
	}
	return nil
}

func (s *baseSet) close() {
	for _, b := range s.files {
		_, _ = unix.Munmap(b.data), unix.Close(b.fd) // read-only
	}
}

// load copies extents into the sentry's memory file.
func (s *baseSet) load(extents []bases.Extent) error {
	for _, e := range extents {
		to, err := s.own.MapInternal(fileRange(e.Span), hostarch.Write)
		if err == nil {
			_, err = safemem.CopySeq(to, s.files[e.Base].blocks(fileRange(e.Span)))
		}
		if err != nil {
			return fmt.Errorf("read a base: %w", err)
		}
	}
	return nil
}

// blocks returns unsafe blocks, so that a disk error is an error for the sentry and not a SIGBUS.
func (b *baseFile) blocks(fr memmap.FileRange) safemem.BlockSeq {
	return safemem.BlockSeqOf(safemem.BlockFromUnsafeSlice(b.data[fr.Start:fr.End]))
}

// IncRef implements memmap.File. It counts in the sentry's memory file, as gVisor's fork does.
func (b *baseFile) IncRef(fr memmap.FileRange, cgroup uint32) { b.set.own.IncRef(fr, cgroup) }

// DecRef implements memmap.File. It also drops the extra reference of pages that have no user left.
func (b *baseFile) DecRef(fr memmap.FileRange) {
	b.set.mu.Lock()
	defer b.set.mu.Unlock()
	own := b.set.own
	own.DecRef(fr)
	for fr.Length() > 0 {
		used, found := own.FirstSharedRange(fr)
		if !found {
			used = memmap.FileRange{Start: fr.End, End: fr.End}
		}
		if unused := (memmap.FileRange{Start: fr.Start, End: used.Start}); unused.Length() > 0 {
			own.DecRef(unused)
			live.Add(-int64(unused.Length())) //nolint:gosec // far below 2^63
		}
		fr.Start = used.End
	}
}

// MapInternal implements memmap.File.
func (b *baseFile) MapInternal(fr memmap.FileRange, at hostarch.AccessType) (safemem.BlockSeq, error) {
	if at.Write || at.Execute {
		return safemem.BlockSeq{}, linuxerr.EACCES
	}
	return b.blocks(fr), nil
}

// DataFD implements memmap.File.
func (b *baseFile) DataFD(memmap.FileRange) (int, error) { return b.fd, nil }

// FD implements memmap.File.
func (b *baseFile) FD() int { return b.fd }
