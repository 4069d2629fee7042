// Command treeprobe changes a directory tree at random, and lists everything that an image must retain of it. test/hosts/linux compares the
// listings of a host and a sandbox.
//
//	treeprobe change DIR SEED [devices]
//	treeprobe churn DIR SEED
//	treeprobe list DIR
//	treeprobe mount DIR OVERLAY-OPTIONS
//	treeprobe unmount DIR
package main

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const changes = 150

func main() {
	check(os.MkdirAll(os.Args[2], 0o700))
	switch os.Args[1] {
	case "mount":
		check(unix.Mount("overlay", os.Args[2], "overlay", 0, os.Args[3]))
		return
	case "unmount":
		check(unix.Unmount(os.Args[2], 0))
		return
	}
	check(os.Chdir(os.Args[2]))
	if os.Args[1] == "list" {
		list()
		return
	}
	c := changer{rand.New(rand.NewPCG(must(strconv.ParseUint(os.Args[3], 10, 64)), 0)), len(os.Args) > 4} //nolint:gosec // seeded
	for i := range changes {
		if os.Args[1] == "churn" && i%8 != 0 {
			c.churn()
		} else {
			c.change(paths())
		}
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func paths() (all []string) {
	check(filepath.WalkDir(".", func(name string, _ fs.DirEntry, err error) error {
		all = append(all, name)
		return err
	}))
	return all
}

func stat(name string) (st unix.Stat_t) {
	check(unix.Lstat(name, &st))
	return st
}

type changer struct {
	*rand.Rand
	devices bool
}

// change creates, changes or deletes one file. It leaves hard links alone, because a change separates those of an image, and FIFOs,
// because gVisor cannot change those of an image.
func (c changer) change(all []string) {
	name := all[c.IntN(len(all))]
	switch st := stat(name); {
	case st.Mode&unix.S_IFMT == unix.S_IFDIR && c.IntN(4) > 0:
		name = filepath.Join(name, strconv.FormatUint(uint64(c.Uint32()), 16))
		c.create(name)
	case name == "." || st.Mode&unix.S_IFMT != unix.S_IFDIR && st.Nlink > 1 || st.Mode&unix.S_IFMT == unix.S_IFIFO:
		return
	case c.IntN(8) == 0 && st.Mode&unix.S_IFMT != unix.S_IFDIR:
		check(os.Remove(name))
		c.touch(filepath.Dir(name))
		return
	}
	c.decorate(name)
	c.touch(name)
}

// churn deletes, replaces or renames one of a few names, so that an overlay's layers hide each other's files and directories.
func (c changer) churn() {
	random := func() (name string) {
		for range 1 + c.IntN(4) {
			name = filepath.Join(name, string(rune('a'+c.IntN(3))))
		}
		return name
	}
	name, other := random(), random()
	for dir := filepath.Dir(name); dir != "."; dir = filepath.Dir(dir) {
		if info, err := os.Lstat(dir); err != nil || !info.IsDir() {
			name = dir
		}
	}
	if info, err := os.Lstat(name); err == nil && info.IsDir() && c.IntN(4) > 0 {
		return
	}
	check(os.RemoveAll(name))
	switch info, err := os.Lstat(other); {
	case c.IntN(5) == 0:
	case err == nil && info.Mode().IsRegular():
		check(os.Rename(other, name))
		c.touch(filepath.Dir(other))
	case c.IntN(3) > 0:
		check(os.Mkdir(name, 0o700))
		c.touch(name)
	default:
		check(os.WriteFile(name, []byte(other), 0o600))
		c.touch(name)
	}
	c.touch(filepath.Dir(name))
}

func (c changer) create(name string) {
	switch kind := c.IntN(10); {
	case kind < 3:
		check(os.Mkdir(name, 0o700))
	case kind == 3:
		check(os.Symlink("../target", name))
	case kind == 4 && c.devices:
		check(unix.Mknod(name, []uint32{unix.S_IFCHR, unix.S_IFBLK, unix.S_IFIFO}[c.IntN(3)], int(unix.Mkdev(1+c.Uint32N(300), c.Uint32N(70_000))))) //nolint:gosec // 32 bits
	default:
		check(os.WriteFile(name, []byte(strings.Repeat(name, c.IntN(500))), 0o600))
		if kind == 9 {
			check(os.Link(name, name+"-link"))
		}
	}
}

func (c changer) decorate(name string) {
	kind := stat(name).Mode & unix.S_IFMT
	if c.IntN(2) == 0 {
		check(os.Lchown(name, c.IntN(3)*999, c.IntN(3)*500))
	}
	if kind == unix.S_IFLNK {
		return
	}
	check(unix.Chmod(name, c.Uint32N(0o2000)))
	set := func(chance int, attribute string, value []byte) {
		if c.IntN(chance) == 0 {
			check(unix.Setxattr(name, attribute, value, 0))
		}
	}
	set(3, "system.posix_acl_access", c.acl())
	if kind == unix.S_IFDIR {
		set(4, "system.posix_acl_default", c.acl())
	}
	if kind == unix.S_IFDIR || kind == unix.S_IFREG {
		set(3, fmt.Sprint("user.note", c.IntN(3)), []byte(strings.Repeat("\x00\n=é", 1+c.IntN(40))))
	}
	if kind == unix.S_IFREG {
		set(3, "security.capability", append([]byte{1, 0, 0, 2, 1 << c.IntN(8)}, make([]byte, 15)...))
	}
}

func (c changer) acl() []byte {
	const user, none = 2, 1<<32 - 1
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, tag := range []uint32{1, user, 4, 16, 32} {
		id := uint32(none)
		if tag == user {
			id = 1 + c.Uint32N(2000)
		}
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, tag|c.Uint32N(8)<<16), id)
	}
	return acl
}

// touch sets the times of a file and its ancestors. On gVisor, the first change to a file of the image advances those.
func (c changer) touch(name string) {
	for ; name != "."; name = filepath.Dir(name) {
		at := unix.NsecToTimespec(c.Int64N(2e18))
		check(unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW))
	}
}

func list() {
	for _, name := range paths()[1:] {
		st := stat(name)
		line := fmt.Sprintf("%s %o %d:%d %d.%09d", name, st.Mode, st.Uid, st.Gid, st.Mtim.Sec, st.Mtim.Nsec)
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFREG:
			line += fmt.Sprintf(" links=%d bytes=%d", st.Nlink, len(must(os.ReadFile(name)))) //nolint:gosec // the caller's tree
		case unix.S_IFLNK:
			line += " " + must(os.Readlink(name))
		case unix.S_IFCHR, unix.S_IFBLK:
			line += fmt.Sprintf(" device=%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))
		}
		must(os.Stdout.WriteString(line + attributes(name) + "\n"))
	}
}

func attributes(name string) string {
	var text strings.Builder
	buf := make([]byte, 64<<10)
	names := strings.Fields(strings.ReplaceAll(string(buf[:must(unix.Llistxattr(name, buf))]), "\x00", " "))
	for _, attribute := range slices.Sorted(slices.Values(names)) {
		if attribute != "security.selinux" {
			fmt.Fprintf(&text, " %s=%x", attribute, buf[:must(unix.Lgetxattr(name, attribute, buf))])
		}
	}
	return text.String()
}
