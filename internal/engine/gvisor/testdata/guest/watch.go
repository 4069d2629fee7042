package main

import (
	"errors"

	"golang.org/x/sys/unix"
)

// deleteWatched deletes or replaces an empty directory, and returns an error unless inotify reports that immediately.
func deleteWatched(how, path string) error {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if _, err = unix.InotifyAddWatch(fd, path, unix.IN_DELETE_SELF); err != nil {
		return err
	}
	if how == "rename" {
		err = errors.Join(unix.Mkdir(path+".new", 0o700), unix.Rename(path+".new", path))
	} else {
		err = unix.Rmdir(path)
	}
	if err == nil {
		_, err = unix.Read(fd, make([]byte, 4096))
	}
	return err
}
