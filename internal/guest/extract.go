package guest

import (
	"archive/tar"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// extractor writes the entries of an archive below one directory. It creates symlinks that point outside, but does not follow them.
type extractor struct {
	*copyRequest
	archive *tar.Reader
	buf     []byte

	root *os.Root // opened at the first entry, which shows whether the source is a file
	file string   // the name below root, if the source is a single file
	// implied contains the parent directories that were created before their own entries arrived.
	implied map[string]bool
	// created are the new directories. Their entries would change their times and inherit their ACLs, so close sets both.
	created []*tar.Header
}

func (x *extractor) close() (err error) {
	if x.root == nil {
		return nil
	}
	for _, h := range x.created {
		err = errors.Join(err, x.setAttributes(h.Name, h))
	}
	return errors.Join(err, x.root.Close())
}

// setAttributes gives a file, a directory or a link the extended attributes and the time of its entry.
func (x *extractor) setAttributes(rel string, h *tar.Header) error {
	dir, err := x.root.Open(path.Dir(rel))
	if err != nil {
		return err
	}
	defer dir.Close() //nolint:errcheck // It was only read.
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, "SCHILY.xattr."); ok && (x.mode < 0 || name != "system.posix_acl_access") {
			_ = unix.Lsetxattr(filepath.Join(x.root.Name(), rel), name, []byte(value), 0) // archives have those of other systems too
		}
	}
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: h.ModTime.Unix(), Nsec: int64(h.ModTime.Nanosecond())}}
	return unix.UtimesNanoAt(int(dir.Fd()), path.Base(rel), times, unix.AT_SYMLINK_NOFOLLOW)
}

func (x *extractor) entry(h *tar.Header) error {
	name, err := entryName(h.Name)
	if err != nil {
		return httpErrorf(http.StatusBadRequest, "%v", err)
	}
	rel, ok := x.source.relative(name)
	if !ok {
		return nil
	}
	if x.keepOwners {
		x.uid, x.gid = h.Uid, h.Gid
	}
	if err := x.open(rel == "" && h.Typeflag != tar.TypeDir); err != nil {
		return err
	}
	if rel == "" {
		rel = x.file // "" for the destination directory, which exists
	}
	if rel == "" {
		return nil
	}
	err = x.write(rel, h)
	if err != nil {
		return fmt.Errorf("copy '%s': %w", name, err)
	}
	return nil
}

// open opens the destination directory.
func (x *extractor) open(single bool) error {
	if x.root != nil {
		if single {
			return httpErrorf(http.StatusBadRequest, "'%s' is in the archive more than once", x.source.base)
		}
		return nil
	}
	dir := x.dest
	if single {
		info, err := os.Stat(x.dest)
		if x.dir || err == nil && info.IsDir() {
			x.file = path.Base(x.source.base)
		} else {
			dir, x.file = filepath.Dir(x.dest), filepath.Base(x.dest)
		}
	}
	err := makeDirs(dir, &account{uid: uint32(x.uid), gid: uint32(x.gid)}) //nolint:gosec // Ids of 31 bits.
	if err != nil {
		return fmt.Errorf("create the destination: %w", err)
	}
	x.root, err = os.OpenRoot(dir)
	return err
}

func (x *extractor) write(rel string, h *tar.Header) error {
	if parent := path.Dir(rel); parent != "." {
		if err := x.parents(parent); err != nil {
			return err
		}
	}
	switch h.Typeflag {
	case tar.TypeDir:
		return x.writeDir(rel, h)
	case tar.TypeReg:
		return x.writeFile(rel, h)
	case tar.TypeSymlink:
		if err := x.removeExisting(rel); err != nil {
			return err
		}
		if err := x.root.Symlink(h.Linkname, rel); err != nil {
			return err
		}
		return errors.Join(x.own(rel), x.setAttributes(rel, h))
	case tar.TypeLink:
		return x.writeLink(rel, h)
	}
	return httpErrorf(http.StatusBadRequest, "an entry of type %q: only files, directories and links can be copied", h.Typeflag)
}

// parents creates dir and its missing parents.
func (x *extractor) parents(dir string) error {
	info, err := x.root.Stat(dir)
	switch {
	case err == nil && info.IsDir():
		return nil
	case err == nil:
		return &fs.PathError{Op: "mkdir", Path: dir, Err: syscall.ENOTDIR}
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	if above := path.Dir(dir); above != "." {
		if err := x.parents(above); err != nil {
			return err
		}
	}
	if err := x.root.Mkdir(dir, 0o755); err != nil {
		return err
	}
	x.implied[dir] = true
	return x.own(dir)
}

// writeDir creates a directory. One that existed before the copy retains its owner and mode.
func (x *extractor) writeDir(rel string, h *tar.Header) error {
	if !x.implied[rel] {
		err := x.root.Mkdir(rel, 0o755)
		if errors.Is(err, fs.ErrExist) {
			return x.reuseDir(rel, h)
		}
		if err != nil {
			return err
		}
	}
	delete(x.implied, rel)
	x.created = append(x.created, &tar.Header{Name: rel, ModTime: h.ModTime, PAXRecords: h.PAXRecords})
	if err := x.own(rel); err != nil {
		return err
	}
	return x.root.Chmod(rel, x.perm(h))
}

// reuseDir accepts an existing directory in place of an entry.
func (x *extractor) reuseDir(rel string, h *tar.Header) error {
	info, err := x.root.Stat(rel)
	if err == nil && !info.IsDir() {
		return &fs.PathError{Op: "mkdir", Path: rel, Err: syscall.ENOTDIR}
	}
	if x.likeTar {
		x.created = append(x.created, &tar.Header{Name: rel, ModTime: h.ModTime})
	}
	return err
}

// writeFile replaces an existing file with a new one once that is complete, so that hard links and open descriptors are not affected.
func (x *extractor) writeFile(rel string, h *tar.Header) error {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_EXCL
	name := rel
	f, err := x.root.OpenFile(name, flags, 0o600)
	if errors.Is(err, fs.ErrExist) {
		if info, err := x.root.Lstat(rel); err == nil && info.IsDir() {
			return &fs.PathError{Op: "replace", Path: rel, Err: syscall.EISDIR}
		}
		name = path.Join(path.Dir(rel), spoolPrefix+rand.Text())
		f, err = x.root.OpenFile(name, flags, 0o600)
	}
	if err != nil {
		return err
	}
	if err = x.fill(f, name, h); err == nil && name != rel {
		err = x.root.Rename(name, rel)
	}
	if err != nil {
		_ = x.root.Remove(name) // the first error says more
	}
	return err
}

// fill writes and closes a new file.
func (x *extractor) fill(f *os.File, rel string, h *tar.Header) error {
	err := copyThrough(f, x.archive, x.buf)
	if err == nil && os.Getuid() == 0 {
		err = f.Chown(x.uid, x.gid)
	}
	if err == nil {
		err = f.Chmod(x.perm(h)) // after chown, which clears the setuid and setgid bits
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if broken := (*brokenBodyError)(nil); errors.As(err, &broken) {
		return httpErrorf(http.StatusBadRequest, "the archive is damaged: %v", broken)
	}
	if err != nil {
		return err
	}
	if len(h.PAXRecords) > 0 {
		return x.setAttributes(rel, h)
	}
	return x.root.Chtimes(rel, time.Time{}, h.ModTime)
}

// writeLink creates a hard link to a file that was copied earlier.
func (x *extractor) writeLink(rel string, h *tar.Header) error {
	target, err := entryName(h.Linkname)
	if err != nil {
		return httpErrorf(http.StatusBadRequest, "%v", err)
	}
	old, ok := x.source.relative(target)
	if !ok || old == "" {
		return httpErrorf(http.StatusBadRequest, "a hard link to '%s', which is not copied", target)
	}
	if old == rel {
		return nil
	}
	if err := x.removeExisting(rel); err != nil {
		return err
	}
	return x.root.Link(old, rel)
}

// removeExisting deletes the file or link at rel. It returns an error for a directory.
func (x *extractor) removeExisting(rel string) error {
	info, err := x.root.Lstat(rel)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.IsDir():
		return &fs.PathError{Op: "replace", Path: rel, Err: syscall.EISDIR}
	}
	return x.root.Remove(rel)
}

func (x *extractor) own(rel string) error {
	if os.Getuid() != 0 {
		return nil
	}
	return x.root.Lchown(rel, x.uid, x.gid)
}

// perm returns the mode of a file or directory, set-id and sticky bits included.
func (x *extractor) perm(h *tar.Header) fs.FileMode {
	bits := h.Mode & 0o7777
	if x.mode >= 0 {
		bits = x.mode
	}
	mode := fs.FileMode(bits & 0o777)
	for bit, flag := range map[int64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky} {
		if bits&bit != 0 {
			mode |= flag
		}
	}
	return mode
}
