package main

import (
	"encoding/binary"
	"errors"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// extent is a multiple of every file system's unit of allocation.
const extent = 2 << 20

func create(name string) int {
	fd := must(unix.Open(name, unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o666))
	write(fd, "data")
	return fd
}

func stat(name string) (s unix.Stat_t) {
	check(unix.Lstat(name, &s))
	return s
}

func fstat(fd int) (s unix.Stat_t) {
	check(unix.Fstat(fd, &s))
	return s
}

func mapShared(fd int) []byte {
	return must(unix.Mmap(fd, 0, 4, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED))
}

// times returns a probe that reports which times of the file "f" and of its directory an operation changes.
func times(operation func(fd int) error) func() {
	return func() {
		fd := create("f")
		before := []unix.Stat_t{fstat(fd), stat(".")}
		await(func() bool {
			return now(unix.CLOCK_REALTIME_COARSE) > time.Duration(before[0].Ctim.Nano())+10*time.Millisecond
		})
		report(operation(fd))
		for i, after := range []unix.Stat_t{fstat(fd), stat(".")} {
			report("mtime", after.Mtim != before[i].Mtim, "ctime", after.Ctim != before[i].Ctim)
		}
	}
}

func mappedWrite(finish func([]byte) error) func() {
	return times(func(fd int) error {
		m := mapShared(fd)
		m[1] = 'x'
		return finish(m)
	})
}

func fileProbes() probes {
	return probes{
		"times-write":    times(func(fd int) error { return errorOf(unix.Write(fd, []byte("a"))) }),
		"times-read":     times(func(int) error { return errorOf(os.ReadFile("f")) }),
		"times-truncate": times(func(fd int) error { return unix.Ftruncate(fd, 1) }),
		"times-open":     times(func(int) error { return errorOf(os.Create("f")) }),
		"times-chmod":    times(func(fd int) error { return unix.Fchmod(fd, 0o600) }),
		"times-chown":    times(func(fd int) error { return unix.Fchown(fd, 1, 1) }),
		"times-link":     times(func(int) error { return os.Link("f", "g") }),
		"times-rename":   times(func(int) error { return os.Rename("f", "g") }),
		"times-unlink":   times(func(int) error { return os.Remove("f") }),
		"times-msync":    mappedWrite(func(m []byte) error { return unix.Msync(m, unix.MS_SYNC) }),
		"times-munmap":   mappedWrite(unix.Munmap),
		"times-mapped-read": times(func(fd int) error {
			m := mapShared(fd)
			report(m)
			return unix.Munmap(m)
		}),
		"times-set": setTimes, "hard-links": hardLinks, "link-locks": linkLocks, "entry-inodes": entryInodes, "modes": modes, "names": nameErrors,
		"sparse-size": func() { report(fstat(sparse()).Blocks * 512 / extent) }, "sparse-seek": seekHoles, "sparse-punch": punchHole,
		"default-acl":     defaultACL,
		"directory-links": func() { report(os.Mkdir("d", 0o700), stat(".").Nlink) },
		"tmpfile":         func() { report(errorOf(unix.Open(".", unix.O_TMPFILE|unix.O_RDWR, 0o600))) },
		"times-1969": func() {
			create("f")
			report(unix.UtimesNano("f", []unix.Timespec{{}, {Sec: -9, Nsec: 5}}), stat("f").Mtim)
		},
		"sparse-small": func() {
			report(unix.Ftruncate(must(unix.Open("f", unix.O_RDWR|unix.O_CREAT, 0o600)), 1<<16), stat("f").Blocks)
		},
		"reserve":      func() { report(unix.Fallocate(create("f"), unix.FALLOC_FL_KEEP_SIZE, 0, extent), stat("f").Size) },
		"link-watches": linkWatches, "tmpfs-times": inTmpfs(mappedWrite(unix.Munmap)), "tmpfs-holes": inTmpfs(punchHole),
		"exchange": func() {
			write(create("f"), "more")
			create("g")
			report(unix.Renameat2(unix.AT_FDCWD, "f", unix.AT_FDCWD, "g", unix.RENAME_EXCHANGE), stat("f").Size)
		},
	}
}

// defaultACL reports the modes of new files in a directory whose default ACL replaces the umask, and then of those elsewhere.
func defaultACL() {
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, entry := range [][2]uint32{{0x7_0001, 0}, {0x7_0002, 1234}, {0x7_0004, 0}, {0x7_0010, 0}, {0x0_0020, 0}} { // u::rwx,u:1234:rwx,g::rwx,m::rwx,o::-
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, entry[0]), entry[1])
	}
	check(os.Mkdir("d", 0o700))
	check(unix.Setxattr("d", "system.posix_acl_default", acl, 0))
	check(errors.Join(unix.Mkdir("d/sub/", 0o777), unix.Mkfifo("d/sub/fifo", 0o666), os.Symlink("../linked", "d/link")))
	for _, name := range []string{"d/file", "d/link", "outside"} {
		create(name)
	}
	for _, name := range []string{"d/file", "d/sub", "d/sub/fifo", "linked", "outside"} {
		report(os.FileMode(stat(name).Mode).Perm())
	}
}

func setTimes() {
	create("f")
	check(unix.UtimesNano("f", []unix.Timespec{{Sec: 1, Nsec: 2}, {Sec: 3, Nsec: 4}}))
	check(unix.UtimesNano("f", []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: 1 << 32, Nsec: 6}}))
	report(stat("f").Atim, stat("f").Mtim)
}

func hardLinks() {
	fd := create("f")
	check(os.Link("f", "g"))
	check(unix.Chmod("g", 0o600))
	check(os.Chown("g", 12, 34))
	for _, s := range []unix.Stat_t{fstat(fd), stat("f")} {
		report(s.Mode, s.Uid, s.Gid, s.Nlink, s.Ino == stat("g").Ino)
	}
}

func linkLocks() {
	check(unix.Flock(create("f"), unix.LOCK_EX))
	check(os.Link("f", "g"))
	report(unix.Flock(create("g"), unix.LOCK_EX|unix.LOCK_NB))
}

func linkWatches() {
	create("f")
	check(os.Link("f", "g"))
	fd := must(unix.InotifyInit1(unix.IN_NONBLOCK))
	must(unix.InotifyAddWatch(fd, "f", unix.IN_MODIFY))
	create("g")
	report(errorOf(read(fd, 1024)))
}

func inTmpfs(probe func()) func() {
	return func() {
		check(os.Mkdir("tmpfs", 0o700))
		check(unix.Mount("probe", "tmpfs", "tmpfs", 0, ""))
		check(os.Chdir("tmpfs"))
		defer func() { check(unix.Unmount(".", unix.MNT_DETACH)) }()
		probe()
	}
}

func entryInodes() {
	create("file")
	check(os.Mkdir("directory", 0o700))
	check(os.Symlink("file", "link"))
	p, equal := make([]byte, 4096), map[string]bool{}
	for p = p[:must(unix.Getdents(must(unix.Open(".", unix.O_RDONLY, 0)), p))]; len(p) > 0; p = p[binary.NativeEndian.Uint16(p[16:]):] {
		name := unix.ByteSliceToString(p[19:])
		equal[name] = binary.NativeEndian.Uint64(p) == stat(name).Ino
	}
	report(equal)
}

func modes() {
	check(os.Chown(".", 0, 34))
	check(unix.Chmod(".", 0o2777))
	check(unix.Mkdir("d", 0o777))
	create("f")
	report(stat("d").Mode, stat("d").Gid, stat("f").Mode, stat("f").Gid)
	check(unix.Chmod("f", 0o6755))
	check(os.Chown("f", 1, 1))
	report(stat("f").Mode)
}

func nameErrors() {
	check(os.MkdirAll("d/e", 0o700))
	check(os.Symlink("loop", "loop"))
	create("f")
	report(unix.Rmdir("d"), unix.Unlink("d"), unix.Rename("d", "d/e/x"), unix.Rename("f", "d"), unix.Rename("d", "f"), unix.Link("d", "x"))
	report(errorOf(os.Open("loop")), errorOf(os.Open("f/")), unix.Mkdir(strings.Repeat("x", 256), 0))
}

// sparse returns a file of eight extents, of which the third has data.
func sparse() int {
	fd := must(unix.Open("f", unix.O_RDWR|unix.O_CREAT, 0o600))
	check(unix.Ftruncate(fd, 8*extent))
	must(unix.Pwrite(fd, []byte(strings.Repeat("x", extent)), 2*extent))
	return fd
}

func seekHoles() {
	fd := sparse()
	for _, from := range []int64{0, 2 * extent, 4 * extent, 8 * extent} {
		report(unix.Seek(fd, from, unix.SEEK_DATA))
		report(unix.Seek(fd, from, unix.SEEK_HOLE))
	}
}

func punchHole() {
	fd, p := sparse(), make([]byte, 2)
	report(unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 2*extent+1, extent))
	must(unix.Pread(fd, p, 2*extent))
	report(p, fstat(fd).Size, fstat(fd).Blocks*512/extent)
}
