package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// manyFiles creates empty files below a directory, 1,000 in each subdirectory. It returns their number and the first error.
func manyFiles(args []string) string {
	want, _ := strconv.Atoi(args[1])
	kind := uint32(syscall.S_IFREG)
	if slices.Contains(args, "fifo") {
		kind = syscall.S_IFIFO
	}
	_ = syscall.Mkdir(args[0], 0o755)
	for i := range want {
		dir := fmt.Sprint(args[0], "/", i/1000)
		if i%1000 == 0 {
			if err := syscall.Mkdir(dir, 0o755); err != nil {
				return fmt.Sprint(i, " ", err)
			}
		}
		if err := syscall.Mknod(fmt.Sprint(dir, "/file-", i%1000, ".js"), kind|0o644, 0); err != nil {
			return fmt.Sprint(i, " ", err)
		}
	}
	return fmt.Sprint(want, " ok")
}

// gulpBytes is the size of the buffer that gulp passes to one system call.
const gulpBytes = 900 << 20

// gulp makes one system call that would commit gulpBytes of memory, and returns its error.
func gulp(kind string) error {
	const prot, private = unix.PROT_READ | unix.PROT_WRITE, unix.MAP_PRIVATE | unix.MAP_ANONYMOUS
	buf, err := unix.Mmap(-1, 0, gulpBytes, prot, private)
	zero, zeroErr := unix.Open("/dev/zero", unix.O_RDONLY, 0)
	file, fileErr := unix.Open("/tmp/gulp", unix.O_RDWR|unix.O_CREAT|unix.O_TRUNC, 0o600)
	memfd, memfdErr := unix.MemfdCreate("gulp", 0)
	if err := errors.Join(err, zeroErr, fileErr, memfdErr); err != nil {
		return err
	}
	switch kind {
	case "read":
		_, err = unix.Read(zero, buf)
	case "readv":
		_, err = unix.Readv(zero, slices.Collect(slices.Chunk(buf, 1<<20)))
	case "pread":
		_ = unix.Ftruncate(file, gulpBytes)
		_, err = unix.Pread(file, buf, 0)
	case "short-read": // only the end of the file is left
		_ = unix.Ftruncate(file, gulpBytes)
		_, _ = unix.Seek(file, -(8 << 20), 2)
		if n, err := unix.Read(file, buf); n != 8<<20 {
			return fmt.Errorf("read %d bytes: %w", n, err)
		}
	case "write":
		_, err = unix.Write(file, buf)
	case "getrandom":
		_, _, errno := unix.Syscall(unix.SYS_GETRANDOM, uintptr(unsafe.Pointer(&buf[0])), gulpBytes, 0)
		err = errno
	case "process_vm_readv":
		local := []unix.Iovec{{Base: &buf[0], Len: gulpBytes / 2}}
		remote := []unix.RemoteIovec{{Base: uintptr(unsafe.Pointer(&buf[gulpBytes/2])), Len: gulpBytes / 2}}
		_, err = unix.ProcessVMReadv(unix.Getpid(), local, remote, 0)
	case "io_submit":
		err = readAsync(zero, buf)
	case "memfd-writev":
		_, err = unix.Writev(memfd, slices.Repeat([][]byte{buf[:1<<20]}, gulpBytes>>20))
	case "memfd-fallocate":
		err = unix.Fallocate(memfd, 0, 0, gulpBytes)
	case "populate":
		_, err = unix.Mmap(-1, 0, gulpBytes, prot, private|unix.MAP_POPULATE)
	case "map-locked":
		_, err = unix.Mmap(-1, 0, gulpBytes, prot, private|unix.MAP_LOCKED)
	case "mlock":
		err = unix.Mlock(buf)
	case "mlockall":
		err = unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE)
	}
	return err
}

// readAsync reads with Linux AIO and waits for the result.
func readAsync(fd int, buf []byte) error {
	var ctx uintptr
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&ctx)), 0); errno != 0 {
		return errno
	}
	iocb := &[8]uint64{2: uint64(fd) << 32, 3: uint64(uintptr(unsafe.Pointer(&buf[0]))), 4: uint64(len(buf))}
	list := []*[8]uint64{iocb}
	pinned = list // on the heap, where it does not move
	if _, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, ctx, 1, uintptr(unsafe.Pointer(&list[0]))); errno != 0 {
		return errno
	}
	var event [4]uint64
	_, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, ctx, 1, 1, uintptr(unsafe.Pointer(&event)), 0, 0)
	return errno
}

var pinned any

// inodes returns the total and the free inodes of a file system, as df -i does.
func inodes(path string) string {
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		return err.Error()
	}
	return fmt.Sprint(st.Files, st.Ffree)
}

// manyAttributes creates files with large extended attributes in a new directory until that fails.
func manyAttributes(dir string) error {
	err := syscall.Mkdir(dir, 0o755)
	value := make([]byte, 60<<10)
	for i := 0; err == nil; i++ {
		path := fmt.Sprint(dir, "/", i)
		if err = syscall.Mknod(path, syscall.S_IFREG|0o644, 0); err == nil {
			err = syscall.Setxattr(path, "user.large", value, 0)
		}
	}
	return err
}
