package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"runtime"

	"golang.org/x/sys/unix"
)

// checkDisk runs a check on a path, and returns its failure.
func checkDisk(args []string) (failure any) {
	defer func() { failure = recover() }()
	map[string]func(string){
		"map": mapClean, "store": storeMapped, "endings": storeInChildren, "link": openLink, "relink": changeLink,
		"holes": checkHoles, "punch": punchWhileMapped, "listing": checkListing, "grant": grantACL, "revoke": revokeACL, "noacl": checkNoACL,
	}[args[0]](args[1])
	return nil
}

func expect(ok bool, what ...any) {
	if !ok {
		_, file, line, _ := runtime.Caller(1)
		panic(fmt.Sprintln(file, line, what))
	}
}

func succeed(err error) { expect(err == nil, err) }

func valueOf[T any](v T, err error) T {
	succeed(err)
	return v
}

func statPath(path string) (st unix.Stat_t) {
	succeed(unix.Stat(path, &st))
	return st
}

const mappedBytes = 1 << 20

var sharedPages []byte

func mapShared(path string) []byte {
	fd := valueOf(unix.Open(path, unix.O_RDWR, 0))
	defer unix.Close(fd)
	b := valueOf(unix.Mmap(fd, 0, mappedBytes, unix.PROT_READ, unix.MAP_SHARED))
	succeed(unix.Mprotect(b, unix.PROT_READ|unix.PROT_WRITE))
	return b
}

// touches reports whether do changes both times of a file.
func touches(path string, do func()) bool {
	before := statPath(path)
	do()
	after := statPath(path)
	return after.Mtim != before.Mtim && after.Ctim != before.Ctim
}

func backdate(path string) { succeed(unix.UtimesNano(path, []unix.Timespec{{Sec: 1}, {Sec: 1}})) }

func mapClean(path string) {
	succeed(os.WriteFile(path, make([]byte, mappedBytes), 0o600))
	expect(!touches(path, func() {
		sharedPages = mapShared(path)
		expect(sharedPages[0] == 0)
		succeed(unix.Munmap(mapShared(path)))
	}), "a read changed the times")
}

func storeMapped(path string) {
	flush := func() { succeed(unix.Msync(sharedPages, unix.MS_SYNC)) }
	expect(touches(path, func() { sharedPages[0]++; flush() }), "write and msync")
	expect(!touches(path, flush), "msync without a write")
	expect(touches(path, func() { sharedPages[0]++ }), "write after msync")
}

func storeInChildren(path string) {
	for _, ending := range []string{"exit", "exec"} {
		expect(touches(path, func() { succeed(exec.Command("/guest", "store", ending, path).Run()) }), ending)
	}
	b := mapShared(path)
	b[0]++
	expect(touches(path, func() { b[8192]++; succeed(unix.Munmap(b)) }), "write to another page")
	b = mapShared(path)
	b[0]++
	backdate(path)
	expect(!touches(path, func() { succeed(unix.Munmap(b)) }), "munmap replaced an explicit time")
}

func storeAndEnd(ending, path string) {
	mapShared(path)[0]++
	if ending == "exec" {
		succeed(unix.Exec("/guest", []string{"guest", "exit", "0"}, nil))
	}
}

var linkFDs []int

func openLink(path string) {
	succeed(os.WriteFile(path, nil, 0o644))
	for _, name := range []string{path + ".open", path + ".deleted"} {
		succeed(os.Link(path, name))
		linkFDs = append(linkFDs, valueOf(unix.Open(name, unix.O_RDONLY, 0)))
	}
	succeed(os.Remove(path + ".deleted"))
}

func changeLink(path string) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	want := func(mode, owner uint32, readable bool) {
		for _, fd := range linkFDs {
			var st unix.Stat_t
			succeed(unix.Fstat(fd, &st))
			expect(st.Mode&0o7777 == mode && st.Uid == owner && st.Gid == owner, fd, st.Mode, st.Uid, "want", mode, owner)
		}
		succeed(unix.Setfsuid(7))
		defer unix.Setfsuid(0)
		_, err := os.ReadFile(path + ".open")
		expect((err == nil) == readable, mode, owner, err)
	}
	succeed(unix.Chmod(path, 0o600))
	want(0o600, 0, false)
	succeed(unix.Chown(path, 7, 7))
	want(0o600, 7, true)
	succeed(unix.Fchown(linkFDs[1], 0, 0))
	want(0o600, 0, false)
	succeed(unix.Chmod(fmt.Sprint("/proc/self/fd/", valueOf(unix.Open(path, unix.O_PATH, 0))), 0o644))
	want(0o644, 0, true)
}

const punchMode = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE

func checkHoles(path string) {
	const page = 4096
	fd, want := valueOf(unix.Open(path, unix.O_RDWR|unix.O_CREAT, 0o600)), make([]byte, mappedBytes)
	var empty, now unix.Statfs_t
	succeed(unix.Statfs(path, &empty))
	uses := func(pages int64) {
		var st unix.Stat_t
		var stx unix.Statx_t
		succeed(unix.Fstat(fd, &st))
		succeed(unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_BASIC_STATS, &stx))
		succeed(unix.Statfs(path, &now))
		expect(st.Blocks == pages*8 && statPath(path).Blocks == st.Blocks && int64(stx.Blocks) == st.Blocks, st.Blocks, stx.Blocks, "for", pages)
		expect(int64(empty.Bfree-now.Bfree) == pages && bytes.Equal(valueOf(os.ReadFile(path)), want), pages)
	}
	succeed(unix.Ftruncate(fd, mappedBytes))
	uses(0)
	copy(want[page:], bytes.Repeat([]byte{1}, 4*page))
	valueOf(unix.Pwrite(fd, want[page:5*page], page))
	uses(4)
	for _, r := range [][2]int64{{page + 1, 2}, {2*page - 1, page + 2}, {4*page - 1, 2}} {
		succeed(unix.Fallocate(fd, punchMode, r[0], r[1]))
		clear(want[r[0]:][:r[1]])
	}
	uses(3)
	at := int64(0)
	for i, next := range []int64{page, 2 * page, 3 * page, 5 * page} {
		at = valueOf(unix.Seek(fd, at, unix.SEEK_DATA+i%2))
		expect(at == next, i, at)
	}
	for _, from := range []int64{at, mappedBytes, -1} {
		_, err := unix.Seek(fd, from, unix.SEEK_DATA)
		expect(err == unix.ENXIO, from, err)
	}
	expect(unix.Fallocate(fd, punchMode, -1, 1) == unix.EINVAL && unix.Fallocate(fd, punchMode, 1<<62, 1<<62) == unix.EFBIG)
	succeed(unix.Fallocate(fd, punchMode, 0, 1<<63-1))
	clear(want)
	uses(0)
}

func punchWhileMapped(path string) {
	fd, b, done := valueOf(unix.Open(path, unix.O_RDWR, 0)), mapShared(path), make(chan bool)
	go func() {
		for i := range 200 {
			b[i*4096] = 1
			_ = unix.Msync(b, unix.MS_SYNC)
		}
		close(done)
	}()
	for range 200 {
		succeed(unix.Fallocate(fd, punchMode, 0, mappedBytes))
	}
	<-done
	b[0] = 1
	succeed(unix.Fallocate(fd, punchMode, 0, mappedBytes))
	expect(bytes.IndexByte(b, 1) < 0, "the mapping shows punched data")
}

func checkListing(path string) {
	b := make([]byte, 4096)
	for b = b[:valueOf(unix.Getdents(valueOf(unix.Open(path, unix.O_RDONLY, 0)), b))]; len(b) > 0; b = b[binary.NativeEndian.Uint16(b[16:]):] {
		name := unix.ByteSliceToString(b[19:])
		expect(binary.NativeEndian.Uint64(b) == statPath(path+"/"+name).Ino, name)
	}
}

var aclNames = []string{"system.posix_acl_access", "system.posix_acl_default"}

// grantACL opens a directory to user 7.
func grantACL(path string) {
	const version, owner, user, group, mask, other, all = 2, 1, 2, 4, 16, 32, 7 << 16
	acl := valueOf(binary.Append(nil, binary.LittleEndian, []int32{version, owner | all, -1, user | all, 7, group, -1, mask | all, -1, other, -1}))
	for _, name := range aclNames {
		succeed(unix.Setxattr(path, name, acl, 0))
	}
}

func revokeACL(path string) {
	for _, name := range aclNames {
		expect(valueOf(unix.Getxattr(path, name, nil)) > 0)
		succeed(unix.Removexattr(path, name))
	}
}

func checkNoACL(path string) {
	for _, name := range aclNames {
		_, err := unix.Getxattr(path, name, nil)
		expect(err == unix.ENODATA, name, err)
	}
}
