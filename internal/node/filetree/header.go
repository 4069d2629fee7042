package filetree

import (
	"archive/tar"
	"errors"
	"io/fs"
	"os"
	"path"
	"syscall"
)

// Links has the first name of each file with several, by inode. With a nil value, hard links are separate files.
type Links map[uint64]string

// Header returns the tar header for a file of Walk, under a name that ends with its base name. It also opens a regular file or directory,
// which the caller closes. Special files get the type of a FIFO.
func (l Links) Header(dir *os.Root, info fs.FileInfo, name string) (h *tar.Header, f *os.File, err error) {
	st, _ := info.Sys().(*syscall.Stat_t)
	h = &tar.Header{
		Name: name, Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: info.ModTime(),
		Format: tar.FormatPAX, PAXRecords: map[string]string{},
	}
	kind := info.Mode().Type()
	if kind&^(fs.ModeDir|fs.ModeSymlink) != 0 {
		h.Typeflag = tar.TypeFifo
		return h, nil, nil
	}
	if l != nil && st.Nlink > 1 && kind != fs.ModeDir {
		if first, met := l[st.Ino]; met {
			h.Typeflag, h.Linkname = tar.TypeLink, first
			return h, nil, nil
		}
		l[st.Ino] = name
	}
	if kind == fs.ModeSymlink {
		h.Typeflag = tar.TypeSymlink
		h.Linkname, err = dir.Readlink(path.Base(name))
		return h, nil, err
	}
	// Without O_NONBLOCK, a FIFO that has replaced the file would block.
	if f, err = dir.OpenFile(path.Base(name), os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOFOLLOW, 0); err != nil {
		return nil, nil, err
	}
	now, err := f.Stat()
	if err != nil || now.Mode().Type() != kind {
		return nil, nil, errors.Join(err, f.Close(), fs.ErrNotExist)
	}
	if h.Typeflag = tar.TypeDir; kind != fs.ModeDir {
		h.Typeflag, h.Size = tar.TypeReg, now.Size()
	}
	return h, f, nil
}

// MetadataOf returns the metadata in a tar header. attr returns the name of the extended attribute in a PAX record, if it has one.
func MetadataOf(h *tar.Header, attr func(record string) (name string, ok bool)) Metadata {
	m := Metadata{UID: h.Uid, GID: h.Gid, Mode: uint32(h.Mode & 0o7777), ModTime: h.ModTime, Attrs: map[string][]byte{}}
	for record, value := range h.PAXRecords {
		if name, ok := attr(record); ok {
			m.Attrs[name] = []byte(value)
		}
	}
	return m
}
