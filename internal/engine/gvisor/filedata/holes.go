package filedata

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsutil"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Blocks returns how many blocks of 512 bytes a file uses, if it is a regular file that the guest has written.
func Blocks(d *vfs.Dentry) (uint64, bool) {
	c, ok := contentOf(d)
	if !ok {
		return 0, false
	}
	mu := private.ContentPagesMu.Of(c.file)
	mu.RLock()
	defer mu.RUnlock()
	return private.ContentPages.Of(c.file).Span() / unix.S_BLKSIZE, true
}

// seekHoles adds SEEK_DATA and SEEK_HOLE to lseek.
func seekHoles(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		whence := args[2].Int()
		if whence != linux.SEEK_DATA && whence != linux.SEEK_HOLE {
			return call(t, n, args)
		}
		file := t.GetFile(args[0].Int())
		if file == nil {
			return 0, nil, linuxerr.EBADF
		}
		defer file.DecRef(t)
		if c, ok := contentOf(file.Dentry()); ok {
			offset, found := c.seek(args[1].Uint64(), whence)
			if !found {
				return 0, nil, linuxerr.ENXIO
			}
			args[1].Value, args[2].Value = uintptr(offset), linux.SEEK_SET
		}
		return call(t, n, args)
	}
}

// seek finds the first data or hole at or after an offset. The end of the file counts as a hole.
func (c content) seek(offset uint64, whence int32) (uint64, bool) {
	mu := private.ContentPagesMu.Of(c.file)
	mu.RLock()
	defer mu.RUnlock()
	size := private.ContentSize.Of(c.file).Load()
	if offset >= size {
		return 0, false
	}
	seg := private.ContentPages.Of(c.file).LowerBoundSegment(offset)
	if whence == linux.SEEK_HOLE {
		for ; seg.Ok() && seg.Start() <= offset; seg = seg.NextSegment() {
			offset = seg.End()
		}
		return min(offset, size), true
	}
	if !seg.Ok() {
		return 0, false
	}
	return max(offset, seg.Start()), seg.Start() < size
}

// punchHoles adds FALLOC_FL_PUNCH_HOLE to fallocate.
func punchHoles(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		file := t.GetFile(args[0].Int())
		if file == nil {
			return 0, nil, linuxerr.EBADF
		}
		defer file.DecRef(t)
		c, ok := contentOf(file.Dentry())
		switch offset, length := args[2].Int64(), args[3].Int64(); {
		case !ok || !file.IsWritable() || args[1].Int() != unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE:
			return call(t, n, args)
		case offset < 0 || length <= 0:
			return 0, nil, linuxerr.EINVAL
		case offset+length < 0:
			return 0, nil, linuxerr.EFBIG
		}
		if err := c.punch(args[2].Uint64(), args[2].Uint64()+args[3].Uint64()); err != nil {
			return 0, nil, err
		}
		file.Dentry().InotifyWithParent(t, linux.IN_MODIFY, 0, vfs.PathEvent)
		return 0, nil, nil
	}
}

// punch frees the whole pages of a range, and zeroes the rest.
func (c content) punch(start, end uint64) error {
	mu, fs := private.ContentInodeMu.Locker(c.file), private.ContentFS.Get(c.file)
	mu.Lock()
	defer mu.Unlock()
	c.touch()
	store, whole := *private.ContentStore.Of(fs), memmap.MappableRange{Start: min(hostarch.MustPageRoundUp(start), end)}
	whole.End = max(hostarch.PageRoundDown(end), whole.Start)
	if !c.zero(store, memmap.MappableRange{Start: start, End: whole.Start}) || !c.zero(store, memmap.MappableRange{Start: whole.End, End: end}) {
		return linuxerr.EIO
	}
	if whole.Length() == 0 {
		return nil
	}
	detached := c.detach(whole)
	c.invalidate(whole) // waits for page faults that have found these pages, but have not referenced them yet
	for _, r := range detached {
		store.DecRef(r)
		private.TmpfsPagesUsed.Of(fs).Add(-(r.Length() / hostarch.MinPageSize))
	}
	return nil
}

// zero clears a part of one page, and reports whether it has succeeded.
func (c content) zero(store *pgalloc.MemoryFile, part memmap.MappableRange) bool {
	mu := private.ContentPagesMu.Of(c.file)
	mu.Lock()
	defer mu.Unlock()
	seg := private.ContentPages.Of(c.file).FindSegment(part.Start)
	if part.Length() == 0 || !seg.Ok() {
		return true
	}
	blocks, err := store.MapInternal(seg.FileRangeOf(part), hostarch.Write)
	if err == nil {
		_, err = safemem.ZeroSeq(blocks)
	}
	return err == nil
}

// detach removes pages from the file. The caller releases them.
func (c content) detach(pages memmap.MappableRange) (detached []memmap.FileRange) {
	mu := private.ContentPagesMu.Of(c.file)
	mu.Lock()
	defer mu.Unlock()
	private.ContentPages.Of(c.file).RemoveRangeWith(pages, func(seg fsutil.FileRangeIterator) { detached = append(detached, seg.FileRange()) })
	return detached
}
