package packed

import (
	"cmp"
	"slices"
	"sort"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/fsutil"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Each save and each restore reflinks every run of the filestore's pages separately. After the guest has deleted many files, the rest form
// thousands of short runs. Their directories are then unpacked, so the next save finds those files and moves them together.
const (
	// shortRun is the length in bytes below which a run is worth a copy.
	shortRun = 128 << 10
	// minShortRuns is how many of them start a defragmentation.
	minShortRuns = 128
	// batchBytes is the length of the new runs.
	batchBytes = 4 << 20
)

// shortRuns returns the short ranges of allocated pages, in order.
func shortRuns(disk *pgalloc.MemoryFile) (runs []memmap.FileRange) {
	mu := private.MemoryMu.Locker(disk)
	mu.Lock()
	defer mu.Unlock()
	for _, a := range private.ExportAccounts(private.MemoryAccounts.Pointer(disk)) {
		r := memmap.FileRange{Start: uint64(a.Start), End: uint64(a.End)} //nolint:gosec // offsets
		switch last := len(runs) - 1; {
		case a.Value.WasteOrReleasing:
		case last >= 0 && runs[last].End == r.Start:
			runs[last].End = r.End
		default:
			runs = append(runs, r)
		}
	}
	return slices.DeleteFunc(runs, func(r memmap.FileRange) bool { return r.Length() >= shortRun })
}

// defragment moves the contents of the idle files in dirs out of short runs. It stops at the first error, such as a full disk.
func (fs *filesystem) defragment(dirs []ptr) {
	disk := filestore{tmpfs.MemoryFileOf(fs.mount.Filesystem())}
	runs := shortRuns(disk.MemoryFile)
	if len(runs) < minShortRuns {
		return
	}
	parts := fs.partsIn(dirs, runs)
	if len(parts) < minShortRuns {
		return
	}
	buffer := make([]byte, batchBytes+shortRun)
	for len(parts) > 0 {
		n, err := disk.moveBatch(parts, buffer)
		if err != nil {
			return
		}
		parts = parts[n:]
	}
}

// partsIn returns the parts of idle files that are in runs, in the disk's order.
func (fs *filesystem) partsIn(dirs []ptr, runs []memmap.FileRange) (parts []fsutil.FileRangeIterator) {
	for _, dir := range dirs {
		for _, c := range children(dir) {
			if fileType(inodeOf(c)) != linux.S_IFREG || !fs.idle(inodeOf(c)) {
				continue
			}
			for s := private.RegularData.At(inodeOf(c)).FirstSegment(); s.Ok(); s = s.NextSegment() {
				if i := sort.Search(len(runs), func(i int) bool { return runs[i].End > s.Value() }); i < len(runs) && runs[i].IsSupersetOf(s.FileRange()) {
					parts = append(parts, s)
				}
			}
		}
	}
	slices.SortFunc(parts, func(a, b fsutil.FileRangeIterator) int { return cmp.Compare(a.Value(), b.Value()) })
	return slices.Compact(parts) // hard links
}

// moveBatch copies the first n parts into one new run. The files change only after the write has succeeded.
func (f filestore) moveBatch(parts []fsutil.FileRangeIterator, buffer []byte) (n int, err error) {
	var size uint64
	for ; n < len(parts) && size < batchBytes; n++ {
		from := parts[n].FileRange()
		if err := f.read(buffer[size:size+from.Length()], from.Start); err != nil {
			return 0, err
		}
		size += from.Length()
	}
	to, err := f.write(buffer[:size])
	if err != nil {
		return 0, err
	}
	for _, part := range parts[:n] {
		f.free(part.FileRange())
		part.SetValue(to.Start)
		to.Start += part.Range().Length()
	}
	return n, nil
}
