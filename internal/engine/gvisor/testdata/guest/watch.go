package main

import (
	"errors"
	"io/fs"
	"math/bits"
	"path/filepath"
	"strings"
	"sync"
	"unsafe"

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

// watcher is the inotify instance of watch, and watchedPaths has the paths of its watches.
var (
	watcher      = sync.OnceValue(func() int { fd, _ := unix.InotifyInit1(unix.IN_NONBLOCK); return fd })
	watchedPaths = map[int32]string{}
)

// watch watches a file, or a directory and all that it contains.
func watch(top string) error {
	return filepath.WalkDir(top, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		wd, err := unix.InotifyAddWatch(watcher(), path, unix.IN_DONT_FOLLOW|unix.IN_ALL_EVENTS&^(unix.IN_ACCESS|unix.IN_OPEN|unix.IN_CLOSE_NOWRITE))
		watchedPaths[int32(wd)] = path
		return err
	})
}

// events returns the queued events as KIND:PATH, or as KIND:DIRECTORY:NAME.
func events() string {
	kinds := strings.Fields("access modify attrib written closed open from to create delete deleted moved - unmount overflow ended")
	out, buffer := []string{"events"}, make([]byte, 1<<20)
	n, _ := unix.Read(watcher(), buffer)
	for rest := buffer[:max(n, 0)]; len(rest) > 0; {
		e := (*unix.InotifyEvent)(unsafe.Pointer(&rest[0]))
		text := kinds[bits.TrailingZeros32(e.Mask)] + ":" + watchedPaths[e.Wd] + ":" + string(rest[unix.SizeofInotifyEvent:][:e.Len])
		out, rest = append(out, strings.TrimRight(text, ":\x00")), rest[unix.SizeofInotifyEvent+e.Len:]
	}
	return strings.Join(out, "\n")
}
