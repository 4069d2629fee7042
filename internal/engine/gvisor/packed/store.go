package packed

import (
	"errors"
	"hash/crc32"
	"slices"

	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/usage"
)

const (
	// chunkBytes is the size at which a chunk is closed.
	chunkBytes = 256 << 10
	// inlineBytes is the size below which the last chunk stays in the kernel's state, so that a small change does not write to the disk.
	inlineBytes = 32 << 10
)

// recordID names a record for as long as it exists, wherever it moves. 0 names none.
type recordID uint64

// store retains records in immutable chunks on the guest's disk, so that forks share them. Its index is part of the kernel's state, which
// has a checksum. The disk has none, so the index has one for each record.
type store struct {
	slots     []slot // by recordID - 1
	chunks    map[int]*chunk
	lastChunk int

	// The other fields are not saved.
	disk  chunkDisk
	open  *chunk // receives new records; it is chunks[lastChunk], or nil
	taken int    // no slot below this index is free
}

// slot locates a record. It is free if chunk is 0.
type slot struct {
	chunk, offset, length int
	checksum              uint32
}

type chunk struct {
	pages  memmap.FileRange
	inline []byte // the content, if pages is empty
	// live is how many of the size bytes are records that still exist.
	size, live int
}

// chunkDisk stores the content of chunks.
type chunkDisk interface {
	write(content []byte) (memmap.FileRange, error)
	read(to []byte, offset uint64) error
	free(pages memmap.FileRange)
}

func (s *store) put(record []byte) recordID {
	for s.taken < len(s.slots) && s.slots[s.taken].chunk != 0 {
		s.taken++
	}
	if s.taken == len(s.slots) {
		s.slots = append(s.slots, slot{})
	}
	s.slots[s.taken] = s.append(record)
	return recordID(s.taken + 1) //nolint:gosec // an index
}

func (s *store) append(record []byte) slot {
	if s.open == nil {
		s.open = &chunk{}
		s.lastChunk++
		s.chunks[s.lastChunk] = s.open
	}
	c := s.open
	at := slot{chunk: s.lastChunk, offset: c.size, length: len(record), checksum: crc32.ChecksumIEEE(record)}
	c.inline, c.size, c.live = append(c.inline, record...), c.size+len(record), c.live+len(record)
	if c.size >= chunkBytes {
		s.closeChunk()
	}
	return at
}

// closeChunk writes the open chunk. If the disk is full, the chunk stays inline until the next compaction.
func (s *store) closeChunk() {
	c := s.open
	if s.open = nil; c == nil || c.size < inlineBytes {
		return
	}
	if pages, err := s.disk.write(c.inline); err == nil {
		c.pages, c.inline = pages, nil
	}
}

func (s *store) get(id recordID) ([]byte, error) {
	if id == 0 || id > recordID(len(s.slots)) || s.slots[id-1].chunk == 0 {
		return nil, errors.New("the record does not exist")
	}
	return s.read(s.slots[id-1])
}

func (s *store) read(at slot) ([]byte, error) {
	c, record := s.chunks[at.chunk], make([]byte, at.length)
	if c.inline != nil {
		copy(record, c.inline[at.offset:])
	} else if err := s.disk.read(record, c.pages.Start+uint64(at.offset)); err != nil { //nolint:gosec // not negative
		return nil, err
	}
	if crc32.ChecksumIEEE(record) != at.checksum {
		return nil, errors.New("the record does not match its checksum")
	}
	return record, nil
}

func (s *store) remove(id recordID) {
	s.release(s.slots[id-1])
	s.slots[id-1], s.taken = slot{}, min(s.taken, int(id-1)) //nolint:gosec // an index
}

// release frees a chunk with its last record.
func (s *store) release(at slot) {
	c := s.chunks[at.chunk]
	if c.live -= at.length; c.live > 0 {
		return
	}
	if c.inline == nil {
		s.disk.free(c.pages)
	}
	if delete(s.chunks, at.chunk); c == s.open {
		s.open = nil
	}
}

// compact ends a save. It moves the records of inline chunks, and of chunks that are less than half in use. A damaged record stays.
func (s *store) compact() {
	sparse := map[int]bool{}
	for number, c := range s.chunks {
		if c != s.open && (c.inline != nil || 2*c.live < c.size) {
			sparse[number] = true
		}
	}
	used := 0
	for i, at := range s.slots {
		if at.chunk != 0 {
			used = i + 1
		}
		if !sparse[at.chunk] {
			continue
		}
		if record, err := s.read(at); err == nil {
			s.slots[i] = s.append(record)
			s.release(at)
		}
	}
	s.closeChunk()
	s.slots, s.taken = slices.Clip(s.slots[:used]), 0
}

// filestore is the file that has the contents of the guest's files. It uses system calls instead of the mapping, so that a full disk is an
// error and not a signal.
type filestore struct{ *pgalloc.MemoryFile }

func (f filestore) write(content []byte) (memmap.FileRange, error) {
	pages, err := f.Allocate(hostarch.MustPageRoundUp(uint64(len(content))), pgalloc.AllocOpts{Kind: usage.Tmpfs})
	if err != nil {
		return pages, err
	}
	if _, err = f.File().WriteAt(content, int64(pages.Start)); err != nil { //nolint:gosec // an offset
		f.free(pages)
	}
	return pages, err
}

func (f filestore) read(to []byte, offset uint64) error {
	if err := f.AwaitLoadAll(); err != nil {
		return err
	}
	_, err := f.File().ReadAt(to, int64(offset)) //nolint:gosec // an offset
	return err
}

func (f filestore) free(pages memmap.FileRange) { f.DecRef(pages) }
