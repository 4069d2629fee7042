// Package filetree has what all exact copies of a directory tree share: the walk, the tar headers and the extraction. Each user has its own
// encoding of contents and extended attributes.
package filetree

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Metadata is a file's owner, mode, extended attributes and modification time.
type Metadata struct {
	UID, GID int
	Mode     uint32
	Attrs    map[string][]byte
	// ModTime is left unchanged if it is zero.
	ModTime time.Time
}

// Apply applies the owner, the mode and then the attributes, because each step can clear what a later one sets.
func (m *Metadata) Apply(f *os.File) error {
	fd := int(f.Fd())
	if err := unix.Fchown(fd, m.UID, m.GID); err != nil {
		return err
	}
	if err := unix.Fchmod(fd, m.Mode&0o7777); err != nil {
		return err
	}
	for name, value := range m.Attrs {
		if err := unix.Fsetxattr(fd, name, value, 0); err != nil && !errors.Is(err, unix.ENOTSUP) { // this file system may lack extended attributes
			return err
		}
	}
	return nil
}

// maxAttrs is the kernel's limit on the name list and on each value, in bytes.
const maxAttrs = 64 << 10

// Attrs returns the extended attributes of a file.
func Attrs(f *os.File) (map[string][]byte, error) {
	n, err := unix.Flistxattr(int(f.Fd()), nil)
	if n == 0 || errors.Is(err, unix.ENOTSUP) {
		return nil, nil //nolint:nilnil // the file has none
	}
	buf := make([]byte, maxAttrs)
	if n, err = unix.Flistxattr(int(f.Fd()), buf); err != nil {
		return nil, err
	}
	out := make(map[string][]byte)
	value := make([]byte, maxAttrs)
	for name := range strings.SplitSeq(strings.TrimSuffix(string(buf[:n]), "\x00"), "\x00") {
		if name == "" {
			continue
		}
		n, err := unix.Fgetxattr(int(f.Fd()), name, value)
		if errors.Is(err, unix.ENODATA) {
			continue
		}
		if err != nil {
			return nil, err
		}
		out[name] = bytes.Clone(value[:n])
	}
	return out, nil
}
