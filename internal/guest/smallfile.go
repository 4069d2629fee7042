package guest

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// openPlain opens a file that is never waited for. os.OpenFile would offer it to the poller, in five more system calls, each of which takes a sandbox
// a hundred times as long as it takes Linux.
func openPlain(path string, flags int) (*os.File, error) {
	for {
		fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
		if err == nil {
			return os.NewFile(uintptr(fd), path), nil
		}
		if !errors.Is(err, unix.EINTR) {
			return nil, &os.PathError{Op: "open", Path: path, Err: err}
		}
	}
}

// readSmall returns the beginning of a file, up to so many bytes.
func readSmall(path string, most int64) (string, error) {
	f, err := openPlain(path, os.O_RDONLY)
	if err != nil {
		return "", err
	}
	defer f.Close() //nolint:errcheck // Nothing was written.
	text, err := io.ReadAll(io.LimitReader(f, most))
	return string(text), err
}

// writeSmall replaces what a file holds. A new one can be read by all.
func writeSmall(path, content string) error {
	f, err := openPlain(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = f.WriteString(content)
	return errors.Join(err, f.Close())
}
