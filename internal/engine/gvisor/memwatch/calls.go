package memwatch

import (
	"math"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/safemem"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/limits"
	"gvisor.dev/gvisor/pkg/sentry/mm"
	linuxcalls "gvisor.dev/gvisor/pkg/sentry/syscalls/linux"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/usermem"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// The memory watch can stop or kill a task only between system calls, and some calls commit gigabytes before they return. This
// file keeps the growth within one call small. The calls themselves are never split, so they remain atomic. Pipes and sockets
// need no guard: they transfer at most their buffer before they check for signals.

const (
	// largeCall is how many bytes a system call may commit unguarded, and the step in which larger buffers are committed.
	largeCall = 4 << 20
	// maxGrowth exceeds any guest's memory, and keeps sums of growth from overflowing.
	maxGrowth = 1 << 44
	// filePosition as the offset of a transfer stands for the position of the file, as in preadv2.
	filePosition = -1
)

// guardLargeCalls wraps the system calls that can commit any amount of memory.
func (w *Watch) guardLargeCalls() {
	for name, shape := range map[string]callShape{
		"read": {}, "pread64": {positioned: true},
		"readv": {vectored: true}, "preadv": {vectored: true, positioned: true}, "preadv2": {vectored: true, positioned: true},
		"write": {write: true}, "pwrite64": {write: true, positioned: true}, "writev": {write: true, vectored: true},
		"pwritev": {write: true, vectored: true, positioned: true}, "pwritev2": {write: true, vectored: true, positioned: true},
	} {
		compat.WrapNamed(w.guarded(func(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
			return w.prepareFileCall(t, shape, args)
		}), name)
	}
	compat.WrapNamed(w.guarded(w.prepareAsync), "io_submit")
	compat.WrapNamed(w.guarded(w.prepareRandom), "getrandom")
	compat.WrapNamed(w.guarded(prepareAllocate), "fallocate")
	compat.WrapNamed(w.guarded(w.prepareRemote(false)), "process_vm_readv")
	compat.WrapNamed(w.guarded(w.prepareRemote(true)), "process_vm_writev")
	compat.WrapNamed(w.guarded(prepareMincore), "mincore")
	compat.WrapNamed(w.guarded(prepareDescriptor), "dup2", "dup3")
	compat.WrapNamed(w.guarded(prepareFcntl), "fcntl")
	compat.WrapNamed(mapLazily, "mmap")
	compat.WrapNamed(lockLazily, "mlock", "mlock2", "mlockall")
}

// preparer commits the buffers of a call, and returns by how much the call itself will grow files in memory or the heap. It leaves invalid
// arguments for the call to report.
type preparer func(*kernel.Task, arch.SyscallArguments) (growth int64, err error)

// guarded runs prepare before a call. The call fails with ENOMEM if it would grow by more than the guest has left.
func (w *Watch) guarded(prepare preparer) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			grows, err := prepare(t, args)
			if err != nil {
				return 0, nil, err
			}
			if grows > largeCall {
				defer w.promised.Add(-grows)
				if w.promised.Add(grows) > w.available(t.Kernel()) {
					return 0, nil, linuxerr.ENOMEM
				}
			}
			return call(t, n, args)
		}
	}
}

// commit faults buffers in step by step. When memory runs out it restarts the system call, so that the watch can act.
func (w *Watch) commit(t *kernel.Task, m *mm.MemoryManager, buffers hostarch.AddrRangeSeq, writable bool) error {
	for buffers.NumBytes() > 0 {
		if t.Killed() || w.available(t.Kernel()) < 0 && !w.gaveUp.Load() {
			_, _ = t.BlockWithTimeout(nil, true, minPause) // a timeout and an interruption both lead to the restart
			return linuxerr.ERESTARTNOINTR
		}
		step := buffers.TakeFirst(largeCall)
		if !touch(t, m, step, writable) {
			break // the call stops at the same address
		}
		buffers = buffers.DropFirst64(step.NumBytes())
	}
	return nil
}

// touch commits the pages of buffers without changing them, and reports whether all are accessible.
func touch(t *kernel.Task, m *mm.MemoryManager, buffers hostarch.AddrRangeSeq, writable bool) bool {
	for rest := buffers; writable && !rest.IsEmpty(); rest = rest.Tail() { // breaks copy-on-write
		if r := rest.Head(); r.Length() > 0 {
			if _, err := m.EnsurePMAsExist(t, r.Start, int64(r.Length()), usermem.IOOpts{}); err != nil { //nolint:gosec // at most largeCall
				return false
			}
		}
	}
	_, err := m.CopyInTo(t, buffers, safemem.WriterFunc(readEachPage), usermem.IOOpts{})
	return err == nil
}

// readEachPage reads one byte of each page, which makes the host allocate it.
func readEachPage(blocks safemem.BlockSeq) (uint64, error) {
	sink := safemem.BlockFromSafeSlice(make([]byte, 1))
	for rest := blocks; !rest.IsEmpty(); rest = rest.Tail() {
		for b := rest.Head(); b.Len() > 0; b = b.DropFirst(hostarch.MinPageSize) {
			if _, err := safemem.Copy(sink, b); err != nil {
				return 0, err
			}
		}
	}
	return blocks.NumBytes(), nil
}

// callShape describes the arguments of a call of the read or write family.
type callShape struct{ write, vectored, positioned bool }

// fileTransfer is one read or write.
type fileTransfer struct {
	fd      int32
	buffers hostarch.AddrRangeSeq
	offset  int64
	write   bool
}

// buffersOf returns a buffer of count bytes, or those of a vector of count elements. It returns none for invalid arguments.
func buffersOf(t *kernel.Task, addr hostarch.Addr, count uint64, vectored bool) (none hostarch.AddrRangeSeq) {
	if vectored {
		if count > linux.UIO_MAXIOV {
			return none
		}
		buffers, _ := t.CopyInIovecs(addr, int(count)) // empty on error
		return buffers
	}
	if r, ok := addr.ToRange(min(count, math.MaxInt32)); ok {
		return hostarch.AddrRangeSeqOf(r)
	}
	return none
}

func (w *Watch) prepareFileCall(t *kernel.Task, shape callShape, args arch.SyscallArguments) (int64, error) {
	x := fileTransfer{fd: args[0].Int(), offset: filePosition, write: shape.write}
	if x.buffers = buffersOf(t, args[1].Pointer(), args[2].Uint64(), shape.vectored); x.buffers.NumBytes() <= largeCall {
		return 0, nil
	}
	if shape.positioned {
		x.offset = args[3].Int64()
	}
	return w.prepareTransfer(t, x)
}

// prepareTransfer commits as much of the buffers as the transfer will use.
func (w *Watch) prepareTransfer(t *kernel.Task, x fileTransfer) (int64, error) {
	file := t.GetFile(x.fd)
	if file == nil {
		return 0, nil
	}
	defer file.DecRef(t)
	stat, ok := statOf(t, file)
	switch {
	case !ok, x.write && !file.IsWritable(), !x.write && !file.IsReadable():
		return 0, nil
	case !x.write && endless(&stat):
		return 0, w.commit(t, t.MemoryManager(), x.buffers, true)
	case stat.Mode&linux.S_IFMT != linux.S_IFREG:
		return 0, nil
	}
	size := int64(stat.Size) //nolint:gosec // sizes of files are signed
	if x.write && file.StatusFlags()&linux.O_APPEND != 0 {
		x.offset = size
	} else if x.offset < 0 {
		x.offset, _ = file.Seek(t, 0, linux.SEEK_CUR) // 0 for a file without a position
	}
	if x.write {
		return fileGrowth(t, file, x.offset, x.buffers.NumBytes()), w.commit(t, t.MemoryManager(), x.buffers, false)
	}
	return 0, w.commit(t, t.MemoryManager(), x.buffers.TakeFirst64(max(size-x.offset, 0)), true)
}

func statOf(t *kernel.Task, file *vfs.FileDescription) (linux.Statx, bool) {
	stat, err := file.Stat(t, vfs.StatOptions{Mask: linux.STATX_TYPE | linux.STATX_SIZE | linux.STATX_BLOCKS})
	return stat, err == nil
}

// endless reports whether a file is a device that fills any buffer, such as /dev/zero and /dev/urandom.
func endless(stat *linux.Statx) bool {
	const nullMinor = 3
	return stat.Mode&linux.S_IFMT == linux.S_IFCHR && stat.RdevMajor == linux.MEM_MAJOR && stat.RdevMinor != nullMinor
}

// fileGrowth returns at most how much of the guest's memory it takes to fill a range of a file. That is none for a file on disk.
func fileGrowth(t *kernel.Task, file *vfs.FileDescription, offset, length int64) int64 {
	if tmpfs.MemoryFileOf(file.Mount().Filesystem()) != t.Kernel().MemoryFile() {
		return 0
	}
	if stat, ok := statOf(t, file); ok && stat.Blocks*unix.S_BLKSIZE >= stat.Size { // without holes, only the part past the end is new
		length -= max(int64(stat.Size)-offset, 0) //nolint:gosec // sizes of files are signed
	}
	if fs, err := file.StatFS(t); err == nil && fs.BlocksFree < math.MaxInt32 {
		length = min(length, int64(fs.BlocksFree)*hostarch.MinPageSize)
	}
	return min(length, maxGrowth)
}

func prepareAllocate(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
	file := t.GetFile(args[0].Int())
	if file == nil {
		return 0, nil
	}
	defer file.DecRef(t)
	if args[1].Uint64() != 0 || args[2].Int64() < 0 || args[3].Int64() <= largeCall { // gVisor's tmpfs supports no other mode
		return 0, nil
	}
	return fileGrowth(t, file, args[2].Int64(), args[3].Int64()), nil
}

// prepareMincore counts the result, a byte per page, which the sentry builds in its heap before it copies it.
func prepareMincore(_ *kernel.Task, args arch.SyscallArguments) (int64, error) {
	return int64(min(2*(args[1].Uint64()/hostarch.MinPageSize), maxGrowth)), nil
}

// prepareDescriptor counts the growth of the descriptor table, which has a bit for each number up to the highest. The call itself rejects
// a number above the process's limit.
func prepareDescriptor(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
	const numbersPerByte = 4 // the table is copied when it grows
	if fd := uint64(args[1].Uint()); fd > sentryproto.MaxOpenFiles && fd < t.ThreadGroup().Limits().Get(limits.NumberOfFiles).Cur {
		return int64(fd / numbersPerByte), nil //nolint:gosec // from 32 bits
	}
	return 0, nil
}

func prepareFcntl(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
	if command := args[1].Int(); command != linux.F_DUPFD && command != linux.F_DUPFD_CLOEXEC {
		return 0, nil
	}
	return prepareDescriptor(t, arch.SyscallArguments{1: args[2]})
}

func (w *Watch) prepareRandom(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
	if args[1].Uint64() <= largeCall {
		return 0, nil
	}
	return 0, w.commit(t, t.MemoryManager(), buffersOf(t, args[0].Pointer(), args[1].Uint64(), false), true)
}

// prepareAsync prepares the requests of an io_submit, which continue after the call has returned. It skips the first largeCall bytes.
func (w *Watch) prepareAsync(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
	const pointerBytes = 8
	var total, grows int64
	for i := range min(args[1].Uint64(), math.MaxUint16) {
		x, ok := asyncRequest(t, args[2].Pointer()+hostarch.Addr(i*pointerBytes))
		if !ok {
			break
		}
		if total += x.buffers.NumBytes(); total <= largeCall {
			continue
		}
		n, err := w.prepareTransfer(t, x)
		if err != nil {
			return 0, err
		}
		grows += max(n, 0)
	}
	return grows, nil
}

// asyncRequest reads the iocb that the pointer at addr refers to.
func asyncRequest(t *kernel.Task, addr hostarch.Addr) (fileTransfer, bool) {
	var pointer [8]byte
	var cb linux.IOCallback
	_, err := t.CopyInBytes(addr, pointer[:])
	if err == nil {
		_, err = cb.CopyIn(t, hostarch.Addr(hostarch.ByteOrder.Uint64(pointer[:])))
	}
	vectored := cb.OpCode == linux.IOCB_CMD_PREADV || cb.OpCode == linux.IOCB_CMD_PWRITEV
	return fileTransfer{
		fd: cb.FD, buffers: buffersOf(t, hostarch.Addr(cb.Buf), cb.Bytes, vectored), offset: cb.Offset,
		write: cb.OpCode == linux.IOCB_CMD_PWRITE || cb.OpCode == linux.IOCB_CMD_PWRITEV,
	}, err == nil
}

// prepareRemote commits both sides of a process_vm_readv, or with write of a process_vm_writev.
func (w *Watch) prepareRemote(write bool) preparer {
	return func(t *kernel.Task, args arch.SyscallArguments) (int64, error) {
		local, remote := buffersOf(t, args[1].Pointer(), args[2].Uint64(), true), buffersOf(t, args[3].Pointer(), args[4].Uint64(), true)
		length := min(local.NumBytes(), remote.NumBytes())
		other := t.PIDNamespace().TaskWithID(kernel.ThreadID(args[0].Int()))
		if length <= largeCall || other == nil || !t.CanTrace(other, true) {
			return 0, nil
		}
		var m *mm.MemoryManager
		other.WithMuLocked(func(other *kernel.Task) { m = other.MemoryManager() })
		if m == nil || !m.IncUsers() {
			return 0, nil
		}
		defer m.DecUsers(t)
		if err := w.commit(t, t.MemoryManager(), local.TakeFirst64(length), !write); err != nil {
			return 0, err
		}
		return 0, w.commit(t, m, remote.TakeFirst64(length), write)
	}
}

// mapLazily makes mmap commit the pages of a large mapping on first use, even with MAP_POPULATE or MAP_LOCKED.
func mapLazily(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		locked := args[3].Value&linux.MAP_LOCKED != 0
		if args[1].Uint64() > largeCall {
			args[3].Value &^= linux.MAP_POPULATE | linux.MAP_LOCKED
		}
		addr, control, err := call(t, n, args)
		if err == nil && locked { // also for a small mapping, which mremap could grow
			_, _, _ = linuxcalls.Mlock2(t, n, arch.SyscallArguments{{Value: addr}, args[1], {Value: linux.MLOCK_ONFAULT}}) // the mapping is usable without the lock
		}
		return addr, control, err
	}
}

// lockLazily makes the mlock family lock pages on first use. A guest has no swap, so only the time of the first fault differs.
func lockLazily(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		switch t.SyscallTable().LookupName(n) {
		case "mlock":
			args[2].Value = linux.MLOCK_ONFAULT
			return linuxcalls.Mlock2(t, n, args)
		case "mlock2":
			args[2].Value |= linux.MLOCK_ONFAULT
		default:
			args[0].Value |= linux.MCL_ONFAULT
		}
		return call(t, n, args)
	}
}
