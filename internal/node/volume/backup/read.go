package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/filetree"
)

// maxReadAttempts limits the attempts to read a file that keeps changing.
const maxReadAttempts = 3

// file records a file's contents. It reuses the chunks of the last backup and writes new ones to a pack.
func (s *saver) file(ctx context.Context, root *os.Root, name string, e, old *entry) error {
	if old != nil && e.untouched(old) && !s.wasteful(old) {
		e.Chunks, e.Attrs = old.Chunks, old.Attrs
		return nil
	}
	// Without O_NONBLOCK, a FIFO that has replaced the file would block.
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	if e.Attrs, err = filetree.Attrs(f); err != nil {
		return err
	}
	for range maxReadAttempts {
		var st unix.Stat_t
		if err := unix.Fstat(int(f.Fd()), &st); err != nil {
			return err
		}
		e.Size, e.MTime, e.CTime = st.Size, st.Mtim.Nano(), st.Ctim.Nano()
		if st.Mode&unix.S_IFMT != unix.S_IFREG {
			return os.ErrNotExist
		}
		if err := s.readChunks(ctx, f, e, old); err != nil {
			return err
		}
		var after unix.Stat_t
		if err := unix.Fstat(int(f.Fd()), &after); err != nil {
			return err
		}
		if after.Ctim == st.Ctim && after.Size == st.Size {
			if e.CTime >= s.racy { // it could change again within the same clock tick
				e.CTime = 0
			}
			return nil
		}
	}
	e.CTime = 0
	return nil
}

// wasteful reports whether a file is in a pack that is less than half live. Rewriting the file lets that pack be deleted.
func (s *saver) wasteful(old *entry) bool {
	for i := range old.Chunks {
		if s.mostlyDead(old.Chunks[i].Pack) {
			return true
		}
	}
	return false
}

func (s *saver) mostlyDead(pack string) bool {
	u := s.last.Head.Packs[pack]
	return u.Live*2 < u.Size || s.merge && u.Size < packBytes/2
}

// maxSmall is how many packs may be less than half full before they are merged. Backups of small changes create such packs.
const maxSmall = 32

func manySmall(packs map[string]usage) bool {
	n := 0
	for _, u := range packs {
		if u.Size < packBytes/2 {
			n++
		}
	}
	return n > maxSmall
}

// readChunks reads a file up to the size in e and splits it into chunks.
func (s *saver) readChunks(ctx context.Context, f *os.File, e, old *entry) error {
	e.Chunks = nil
	known := &chunkCursor{}
	if old != nil {
		known.rest = old.Chunks
	}
	for at := int64(0); at < e.Size; {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if hole := holeAt(f, at, e.Size); hole > 0 {
			e.Chunks = append(e.Chunks, chunk{Size: hole})
			at += hole
			continue
		}
		n, err := f.ReadAt(s.buf[:min(chunkBytes, e.Size-at)], at)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if n == 0 { // truncated concurrently
			e.Size = at
			return nil
		}
		p, err := s.storeChunk(ctx, s.buf[:n], known.at(at))
		if err != nil {
			return err
		}
		e.Chunks = append(e.Chunks, p)
		at += int64(n)
	}
	return nil
}

func (s *saver) storeChunk(ctx context.Context, data []byte, old *chunk) (chunk, error) {
	sum := sha256.Sum256(data)
	if old != nil && old.Pack != "" && old.Size == int64(len(data)) && bytes.Equal(old.Sum, sum[:]) && !s.mostlyDead(old.Pack) {
		return *old, nil
	}
	return s.packer.add(ctx, data, sum[:])
}

// chunkCursor looks up the chunks of a file by increasing offset.
type chunkCursor struct {
	rest  []chunk
	begin int64
}

func (w *chunkCursor) at(offset int64) *chunk {
	for len(w.rest) > 0 && w.begin < offset {
		w.begin += w.rest[0].Size
		w.rest = w.rest[1:]
	}
	if len(w.rest) == 0 || w.begin != offset {
		return nil
	}
	return &w.rest[0]
}

// holeAt returns the length of the hole at an offset, rounded down to whole chunks unless it reaches the end of the file.
func holeAt(f *os.File, at, size int64) int64 {
	data, err := sparse.NextData(f, at)
	if err != nil {
		return 0
	}
	if data == math.MaxInt64 {
		return size - at
	}
	return (min(data, size) - at) / chunkBytes * chunkBytes
}

// attrsOf returns the extended attributes of a file in root.
func attrsOf(root *os.Root, name string, flags int) (map[string][]byte, error) {
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOFOLLOW|flags, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // read-only
	return filetree.Attrs(f)
}
