package mounts

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/lisafs"
	"gvisor.dev/gvisor/pkg/seccomp"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// A guest's locks in a shared directory must also be held on the host, where other sandboxes see them. gVisor's protocol has no lock
// message. A lock request is therefore sent as a getxattr for a reserved name that encodes the request.

// lockRequest asks the mount server to set the host's lock on a file to the union of the guest's locks.
type lockRequest struct {
	op         lockOp
	kind       int16 // unix.F_RDLCK, F_WRLCK or F_UNLCK
	start, end int64 // of a region
}

type lockOp string

const (
	lockRegion lockOp = "region"
	findRegion lockOp = "find"   // returns a conflicting lock, if any
	lockFile   lockOp = "file"   // like flock
	lockNone   lockOp = "none"   // releases all locks on the file
	beginWrite lockOp = "append" // waits until no other sandbox appends to the file
	endWrite   lockOp = "appended"

	lockPrefix = "user.cloister.lock."
	// lastByte is beyond the range that guests can lock. Appends lock this byte.
	lastByte = 1 << 62
)

func (r lockRequest) String() string {
	return fmt.Sprintf("%s%s.%d.%d.%d", lockPrefix, r.op, r.kind, r.start, r.end)
}

// parseLockRequest parses the output of String. ok is false for any other attribute name.
func parseLockRequest(name string) (r lockRequest, ok bool) {
	text, found := strings.CutPrefix(name, lockPrefix)
	parts := strings.Split(text, ".")
	if !found || len(parts) != 4 {
		return r, false
	}
	kind, err1 := strconv.ParseInt(parts[1], 10, 16)
	start, err2 := strconv.ParseInt(parts[2], 10, 64)
	end, err3 := strconv.ParseInt(parts[3], 10, 64)
	r = lockRequest{op: lockOp(parts[0]), kind: int16(kind), start: start, end: end}
	return r, errors.Join(err1, err2, err3) == nil && start >= 0 && start <= end
}

// ownRules allows the system calls for locks, flushes, watches and the assignment, which gVisor's file server does not need.
func ownRules() seccomp.SyscallRules {
	return seccomp.MakeSyscallRules(map[uintptr]seccomp.SyscallRule{
		unix.SYS_RECVMSG:   seccomp.PerArg{seccomp.EqualTo(controlSocket), seccomp.AnyValue{}, seccomp.EqualTo(unix.MSG_CMSG_CLOEXEC)},
		unix.SYS_FLOCK:     seccomp.MatchAll{},
		unix.SYS_SYNCFS:    seccomp.MatchAll{},
		unix.SYS_FADVISE64: seccomp.PerArg{seccomp.AnyValue{}, seccomp.EqualTo(0), seccomp.EqualTo(0), seccomp.EqualTo(unix.FADV_DONTNEED)},
		unix.SYS_FCNTL: seccomp.Or{
			seccomp.PerArg{seccomp.AnyValue{}, seccomp.EqualTo(unix.F_DUPFD_CLOEXEC)},
			seccomp.PerArg{seccomp.AnyValue{}, seccomp.EqualTo(unix.F_OFD_GETLK)},
			seccomp.PerArg{seccomp.AnyValue{}, seccomp.EqualTo(unix.F_OFD_SETLK)},
			seccomp.PerArg{seccomp.AnyValue{}, seccomp.EqualTo(unix.F_OFD_SETLKW)},
		},
		unix.SYS_INOTIFY_INIT1:     seccomp.MatchAll{},
		unix.SYS_INOTIFY_ADD_WATCH: seccomp.MatchAll{},
		unix.SYS_INOTIFY_RM_WATCH:  seccomp.MatchAll{},
	})
}

// lockTable contains the host locks of one sandbox, by inode. A file has an entry while any part of it is locked.
type lockTable struct {
	openFiles int // descriptor of /proc/self/fd
	// changed reports whether the directory of a connection has changed since the guest's checkpoint.
	changed map[*lisafs.Connection]func() bool
	// substitutes has the inode of each substitute that the guest has looked up.
	substitutes sync.Map

	mu    sync.Mutex
	files map[inode]*lockedFile
}

type inode struct {
	major, minor uint32
	number       uint64
}

// lockedFile is a separate open file for the locks on one inode, so that they are released when the process exits.
type lockedFile struct {
	fd     int
	users  int // requests and appends in flight
	locked bool
	// inherited means that fd has held the guest's locks since its checkpoint.
	inherited bool

	appending sync.Mutex
	appends   int
}

// install adds the handler for lock requests to a server.
func (t *lockTable) install(s *lisafs.Server) {
	own := handlersOf(s)
	usual := own[lisafs.FGetXattr]
	own[lisafs.FGetXattr] = func(c *lisafs.Connection, comm lisafs.Communicator, length uint32) (uint32, error) {
		var req lisafs.FGetXattrReq
		if _, ok := req.CheckedUnmarshal(comm.PayloadBuf(length)); ok {
			if r, ok := parseLockRequest(string(req.Name)); ok {
				value, err := t.handle(c, req.FD, r)
				return respond(comm, &lisafs.FGetXattrResp{Value: lisafs.SizedString(value)}), err
			}
		}
		return usual(c, comm, length)
	}
	s.SetHandlers(own)
}

func (t *lockTable) handle(c *lisafs.Connection, id lisafs.FDID, r lockRequest) (string, error) {
	fd, err := private.LookupControlFD(c, id)
	if err != nil {
		return "", err
	}
	defer fd.DecRef(nil)
	if !fd.IsRegular() && !fd.IsDir() {
		return "", unix.EINVAL
	}
	host := *private.ServedHostFD.Of(*private.ServedImpl.Of(fd))
	if r.op == flushFile || r.op == flushAll {
		return "", flushOnHost(host, r.op)
	}
	if r.op == dropStale {
		return "", dropStaleOnHost(host)
	}
	f, key, err := t.open(host)
	if err != nil {
		return "", err
	}
	defer t.close(f, key)
	if r.op == findRegion {
		return f.findRegion(r)
	}
	if r.op == checkReclaim {
		return "", t.checkReclaim(c, f)
	}
	err = t.execute(f, r)
	if err == nil && (r.op == lockRegion || r.op == lockFile) && r.kind != unix.F_UNLCK {
		t.dropPages(f)
	}
	return "", err
}

// dropPages lets the new holder of a lock see what other hosts have written. In-kernel network file systems do that themselves. FUSE drops
// its cached pages only when the file is opened.
func (t *lockTable) dropPages(f *lockedFile) {
	var st unix.Statfs_t
	if unix.Fstatfs(f.fd, &st) != nil || st.Type != unix.FUSE_SUPER_MAGIC {
		return
	}
	if fd, err := unix.Openat(t.openFiles, strconv.Itoa(f.fd), unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
		_ = unix.Close(fd) // read-only
	}
}

func (t *lockTable) execute(f *lockedFile, r lockRequest) error {
	switch r.op {
	case lockRegion:
		t.markLocked(f, r.kind != unix.F_UNLCK)
		return f.lockRegion(unix.F_OFD_SETLK, r.kind, r.start, min(r.end, lastByte))
	case lockFile:
		t.markLocked(f, r.kind != unix.F_UNLCK)
		how := map[int16]int{unix.F_RDLCK: unix.LOCK_SH, unix.F_WRLCK: unix.LOCK_EX, unix.F_UNLCK: unix.LOCK_UN}[r.kind]
		return unix.Flock(f.fd, how|unix.LOCK_NB)
	case lockNone:
		t.mu.Lock()
		defer t.mu.Unlock()
		f.locked = false
		return errors.Join(f.lockRegion(unix.F_OFD_SETLK, unix.F_UNLCK, 0, lastByte), unix.Flock(f.fd, unix.LOCK_UN))
	case beginWrite:
		return t.beginWrite(f)
	case endWrite:
		return t.endWrite(f)
	case findRegion, checkReclaim, flushFile, flushAll, dropStale, openEvents, watchFile, unwatchFile, listEdited: // handled earlier
	}
	return unix.EINVAL
}

func (t *lockTable) markLocked(f *lockedFile, locked bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f.locked = f.locked || locked
}

func (f *lockedFile) lockRegion(cmd int, kind int16, start, end int64) error {
	return unix.FcntlFlock(uintptr(f.fd), cmd, &unix.Flock_t{Type: kind, Start: start, Len: end - start})
}

// findRegion returns the encoding of a lock that conflicts with r, or "" if there is none.
func (f *lockedFile) findRegion(r lockRequest) (string, error) {
	l := unix.Flock_t{Type: r.kind, Start: r.start, Len: min(r.end, lastByte) - r.start}
	if err := unix.FcntlFlock(uintptr(f.fd), unix.F_OFD_GETLK, &l); err != nil || l.Type == unix.F_UNLCK {
		return "", err
	}
	end := l.Start + l.Len
	if l.Len == 0 { // to the end of the file
		end = lastByte
	}
	return lockRequest{op: lockRegion, kind: l.Type, start: l.Start, end: end}.String(), nil
}

// beginWrite waits only for other sandboxes. Within one sandbox, gVisor serializes writes.
func (t *lockTable) beginWrite(f *lockedFile) error {
	f.appending.Lock()
	defer f.appending.Unlock()
	if f.appends == 0 {
		err := f.lockRegion(unix.F_OFD_SETLKW, unix.F_WRLCK, lastByte, lastByte+1)
		for errors.Is(err, unix.EINTR) {
			err = f.lockRegion(unix.F_OFD_SETLKW, unix.F_WRLCK, lastByte, lastByte+1)
		}
		if err != nil {
			return err
		}
	}
	f.appends++
	t.mu.Lock()
	defer t.mu.Unlock()
	f.users++
	return nil
}

func (t *lockTable) endWrite(f *lockedFile) error {
	f.appending.Lock()
	defer f.appending.Unlock()
	if f.appends == 0 {
		return unix.EINVAL
	}
	f.appends--
	t.mu.Lock()
	f.users--
	t.mu.Unlock()
	if f.appends > 0 {
		return nil
	}
	return f.lockRegion(unix.F_OFD_SETLK, unix.F_UNLCK, lastByte, lastByte+1)
}

func inodeOf(fd int) (inode, error) {
	var st unix.Statx_t
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_INO, &st)
	return inode{st.Dev_major, st.Dev_minor, st.Ino}, err
}

// open returns the table's entry of an open file, which the caller closes.
func (t *lockTable) open(fd int) (*lockedFile, inode, error) {
	key, err := inodeOf(fd)
	if err != nil {
		return nil, key, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[key]
	if f == nil {
		// A write lock needs a writable descriptor. Directories and files on read-only mounts can only be opened for reading.
		own, err := unix.Openat(t.openFiles, strconv.Itoa(fd), unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			own, err = unix.Openat(t.openFiles, strconv.Itoa(fd), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		}
		if err != nil {
			return nil, key, err
		}
		f = &lockedFile{fd: own}
		t.files[key] = f
	}
	f.users++
	return f, key, nil
}

// close releases a reference to an entry. The last one deletes the entry unless the file is locked.
func (t *lockTable) close(f *lockedFile, key inode) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f.users--; f.users == 0 && !f.locked {
		_ = unix.Close(f.fd) // nothing was written
		delete(t.files, key)
	}
}
