package filetree

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// Extractor creates the entries of a tree. It writes only below Root, and is not safe for concurrent use.
type Extractor struct {
	Root *os.Root
	// dirs get their metadata last, because new files would change their times and inherit their ACLs.
	dirs []directory
}

type directory struct {
	name string
	Metadata
}

// Dir creates a directory. Finish sets its metadata, even if the error is [os.ErrExist].
func (x *Extractor) Dir(name string, m Metadata) error {
	if x.dirs = append(x.dirs, directory{name, m}); name == "." {
		return nil
	}
	return x.Root.Mkdir(name, 0o700)
}

// Symlink creates a symbolic link.
func (x *Extractor) Symlink(target, name string, m Metadata) error {
	if err := errors.Join(x.Root.Symlink(target, name), x.Root.Lchown(name, m.UID, m.GID)); err != nil || m.ModTime.IsZero() {
		return err
	}
	dir, err := x.Root.Open(path.Dir(name)) // Chtimes would follow the link
	if err != nil {
		return err
	}
	at := unix.NsecToTimespec(m.ModTime.UnixNano())
	_ = unix.UtimesNanoAt(int(dir.Fd()), path.Base(name), []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW) // some file systems cannot
	return dir.Close()
}

// Create creates a file of zeros, for CloseWith. Without its final size, XFS would reserve up to twice of what writes add.
func (x *Extractor) Create(name string, size int64) (*os.File, error) {
	f, err := x.Root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	if err := f.Truncate(size); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// CloseWith sets the metadata of an open file or directory, and closes it.
func (x *Extractor) CloseWith(f *os.File, name string, m Metadata) error {
	if err := errors.Join(m.Apply(f), f.Close()); err != nil {
		return err
	}
	return x.SetTime(name, m)
}

// SetTime sets the modification time of a closed file.
func (x *Extractor) SetTime(name string, m Metadata) error {
	if m.ModTime.IsZero() {
		return nil
	}
	return x.Root.Chtimes(name, m.ModTime, m.ModTime)
}

// Finish sets the metadata of the directories so far.
func (x *Extractor) Finish() error {
	for _, d := range slices.Backward(x.dirs) {
		f, err := x.Root.Open(d.name)
		if err == nil {
			err = x.CloseWith(f, d.name, d.Metadata)
		}
		if err != nil {
			return err
		}
	}
	x.dirs = nil
	return nil
}

// Flush syncs everything under a directory. One syncfs is faster than an fsync for each of many files.
func Flush(root *os.Root) error {
	d, err := root.Open(".")
	if err != nil {
		return err
	}
	if err := errors.Join(unix.Syncfs(int(d.Fd())), d.Close()); err != nil {
		return fmt.Errorf("flush the files: %w", err)
	}
	return nil
}
