package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// changeFile changes a file in the way that its name specifies, and returns an error if its device or inode number changes.
func changeFile(path string) error {
	var before, after unix.Stat_t
	err := unix.Lstat(path, &before)
	if err != nil {
		return err
	}
	switch filepath.Base(path) {
	case "write":
		err = os.WriteFile(path, []byte("new"), 0)
	case "chmod":
		err = unix.Chmod(path, 0o600)
	case "fchmod":
		fd, _ := unix.Open(path, unix.O_RDONLY, 0)
		err = errors.Join(unix.Fchmod(fd, 0o600), unix.Close(fd))
	case "chown":
		err = unix.Chown(path, 1, 1)
	case "truncate":
		err = unix.Truncate(path, 1)
	case "touch":
		err = unix.UtimesNano(path, nil)
	case "xattr":
		err = unix.Setxattr(path, "user.a", []byte("b"), 0)
	case "link":
		err = errors.Join(unix.Link(path, path+".new"), unix.Unlink(path))
		path += ".new"
	case "rename":
		err = unix.Rename(path, path+".new")
		path += ".new"
	}
	if err = errors.Join(err, unix.Lstat(path, &after)); err == nil && (before.Dev != after.Dev || before.Ino != after.Ino) {
		err = fmt.Errorf("%d:%d became %d:%d", before.Dev, before.Ino, after.Dev, after.Ino)
	}
	return err
}

// checkNumbers returns an error unless the disk's files have one device and distinct inode numbers.
func checkNumbers() error {
	paths, _ := filepath.Glob("/srv/*/*")
	var root, st unix.Stat_t
	err := unix.Stat("/", &root)
	seen := map[uint64]string{root.Ino: "/"}
	for _, path := range append(paths, "/guest", "/etc", "/etc/keep", "/srv", "/srv/d") {
		if err = errors.Join(err, unix.Lstat(path, &st)); st.Dev != root.Dev || seen[st.Ino] != "" {
			return fmt.Errorf("%s is %d:%d; the root is on device %d, and %q has that inode", path, st.Dev, st.Ino, root.Dev, seen[st.Ino])
		}
		seen[st.Ino] = path
	}
	return err
}
