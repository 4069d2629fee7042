package guest

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// spoolPrefix starts the name of a file that holds an upload until it is complete. Watches omit such files.
const spoolPrefix = ".cloister-upload-"

// fileLocks orders the uploads to one file. No upload holds a lock while it waits for its client.
type fileLocks struct {
	mu    sync.Mutex
	locks map[any]*fileLock // by path or by inode
}

type fileLock struct {
	sync.Mutex
	users int // guarded by fileLocks.mu
	// creator is the file of the upload that created the path, until a later upload takes its place.
	creator *os.File
}

// inode identifies a file under any of its names.
type inode struct{ device, number uint64 }

// get returns the lock of a key, which is valid until release is called.
func (l *fileLocks) get(key any) (lock *fileLock, release func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.locks == nil {
		l.locks = map[any]*fileLock{}
	}
	if lock = l.locks[key]; lock == nil {
		lock = &fileLock{}
		l.locks[key] = lock
	}
	lock.users++
	return lock, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if lock.users--; lock.users == 0 {
			delete(l.locks, key)
		}
	}
}

// create makes the file at path, which must not exist.
func (l *fileLock) create(path string) (*os.File, error) {
	l.Lock()
	defer l.Unlock()
	// Without O_NONBLOCK, package os sets and clears that flag, in four more system calls.
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|unix.O_NONBLOCK, 0o666) //nolint:gosec // Any path may be written; the umask applies.
	if err == nil {
		l.creator = f
	}
	return f, err
}

// newFile writes to a file that its upload has created. Once another upload has replaced the contents, it discards the rest, as if it had
// finished first.
type newFile struct {
	file *os.File
	lock *fileLock
}

func (f newFile) Write(p []byte) (int, error) {
	f.lock.Lock()
	defer f.lock.Unlock()
	if f.lock.creator != f.file {
		return len(p), nil
	}
	return f.file.Write(p)
}

// spool holds new contents until they are complete: up to copyBuffer bytes in memory, and more beside the file that they replace.
type spool struct {
	target string
	// expected is the announced size, or -1.
	expected int64
	size     int64
	memory   bytes.Buffer
	file     *os.File
}

func (s *spool) Write(p []byte) (int, error) {
	s.size += int64(len(p))
	if s.size <= copyBuffer {
		return s.memory.Write(p)
	}
	if s.file == nil {
		if err := s.spill(); err != nil {
			return 0, err
		}
	}
	return s.file.Write(p)
}

func (s *spool) spill() (err error) {
	path := s.target
	if resolved, err := filepath.EvalSymlinks(path); err == nil { // a link can lead to a larger file system
		path = resolved
	}
	if s.file, err = os.CreateTemp(filepath.Dir(path), spoolPrefix); err != nil {
		return err
	}
	if err := checkSpace(s.file, s.expected); err != nil {
		return err
	}
	_, err = s.memory.WriteTo(s.file)
	return err
}

// copyTo writes the contents to f.
func (s *spool) copyTo(f io.Writer) error {
	if s.file == nil {
		_, err := s.memory.WriteTo(f)
		return err
	}
	buf, _ := buffers.Get().(*[copyBuffer]byte) // the upload's own holds the rest of its form
	defer buffers.Put(buf)
	return copyThrough(f, io.NewSectionReader(s.file, 0, s.size), buf[:])
}

func (s *spool) remove() {
	if s.file != nil {
		_ = s.file.Close()
		_ = os.Remove(s.file.Name()) //nolint:gosec // spill created it.
	}
}

// overwrite gives an existing file the complete contents of s. It writes in place, so that the file retains its mode, links and watches.
func (u *upload) overwrite(lock *fileLock, s *spool) (err error) {
	lock.Lock()
	defer lock.Unlock()
	f, err := os.OpenFile(s.target, os.O_WRONLY|os.O_CREATE|unix.O_NONBLOCK, 0o666) //nolint:gosec // Any path may be written; the umask applies.
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	unlock, err := u.locks.lockInode(f)
	if err != nil {
		return err
	}
	defer unlock()
	old, err := f.Stat()
	if err != nil {
		return err
	}
	if err := u.prepare(f, old.Size(), s.size); err != nil {
		_ = f.Truncate(old.Size()) // the error says more
		return err
	}
	lock.creator = nil
	if err := s.copyTo(f); err != nil {
		return err
	}
	if err := f.Truncate(s.size); err != nil && old.Size() > s.size { // files of the kernel can reject it
		return err
	}
	return nil
}

// lockInode excludes the uploads that reach f by another name.
func (l *fileLocks) lockInode(f *os.File) (unlock func(), err error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return nil, err
	}
	lock, release := l.get(inode{st.Dev, st.Ino})
	lock.Lock()
	return func() {
		lock.Unlock()
		release()
	}, nil
}

// prepare does all that can fail before the first byte of f changes. It can extend f.
func (u *upload) prepare(f *os.File, oldSize, size int64) error {
	if err := checkSpace(f, size-oldSize); err != nil {
		return err
	}
	// Other errors mean that there is nothing to reserve, or that the file system cannot.
	if err := unix.Fallocate(int(f.Fd()), 0, 0, size); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return &fs.PathError{Op: "write", Path: f.Name(), Err: err}
	}
	if err := u.own(f); err != nil {
		return err
	}
	return replaceMetadata(f.Name(), u.metadata)
}
