package sftpd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"
)

// maxLinks is the number of symbolic links that Linux follows in one path.
const maxLinks = 40

func remove(a *arguments) error      { return unix.Unlink(a.texts[0]) }
func rmdir(a *arguments) error       { return unix.Rmdir(a.texts[0]) }
func mkdir(a *arguments) error       { return unix.Mkdir(a.texts[0], a.attributes.modeOr(0o777)) }
func hardlink(a *arguments) error    { return unix.Link(a.texts[0], a.texts[1]) }
func posixRename(a *arguments) error { return unix.Rename(a.texts[0], a.texts[1]) }

// symlink takes the target first. The draft has the opposite order, but clients follow OpenSSH.
func symlink(a *arguments) error { return unix.Symlink(a.texts[0], a.texts[1]) }

// rename does not replace its destination, so clients can use it as a lock.
func rename(a *arguments) error {
	from, to := a.texts[0], a.texts[1]
	info, err := os.Lstat(from)
	if err != nil {
		return err
	}
	if info.Mode().IsRegular() {
		err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
		if !errors.Is(err, unix.EINVAL) && !errors.Is(err, errors.ErrUnsupported) { // not all file systems have the flag
			return err
		}
	}
	if _, err := os.Stat(to); err == nil {
		return unix.EEXIST
	}
	return posixRename(a)
}

func (s *server) readlink(a *arguments) error { return s.respondWithPath(os.Readlink(a.texts[0])) }
func (s *server) realpath(a *arguments) error { return s.respondWithPath(resolve(a.texts[0])) }

// expandPath is realpath for a path that may start with ~ or ~USER. The former is the session's directory.
func (s *server) expandPath(a *arguments) error {
	path := a.texts[0]
	switch first, _, _ := strings.Cut(path, "/"); {
	case first == "~":
		path = "." + path[1:]
	case strings.HasPrefix(first, "~"):
		account, err := user.LookupUser(first[1:])
		if err != nil {
			return unix.ENOENT
		}
		path = account.Home + path[len(first):]
	}
	return s.respondWithPath(resolve(path))
}

func (s *server) respondWithPath(path string, err error) error {
	out := s.respond(typeName)
	out.addLength(1)
	out.addText(path, path)
	out.add32(0) // no attributes
	return err
}

// resolve returns an absolute path without links. The last component need not exist, because clients resolve a name before they create it.
func resolve(path string) (resolved string, err error) {
	if !filepath.IsAbs(path) {
		if resolved, err = unix.Getwd(); err != nil {
			return "", err
		}
	}
	for links := 0; path != ""; {
		name, rest, more := strings.Cut(path, "/")
		next := filepath.Join("/", resolved, name)
		switch target, err := os.Readlink(next); {
		case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENOENT) && !more: // not a link
			resolved, path = next, rest
		case err != nil:
			return "", err
		case links == maxLinks:
			return "", unix.ELOOP
		default:
			if links, path = links+1, target+path[len(name):]; filepath.IsAbs(target) {
				resolved = "/"
			}
		}
	}
	return resolved, nil
}
