package mounts

import (
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/lisafs"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The mount server has an inotify instance for each connection whose guest watches files. The sentry reads it directly, but only the
// server can add watches. The requests travel like those for locks.

const (
	openEvents  lockOp = "events"  // donates the instance
	watchFile   lockOp = "watch"   // returns the watch descriptor
	unwatchFile lockOp = "unwatch" // start is the watch descriptor

	// maxHostWatches limits the watches of one connection.
	maxHostWatches = 1 << 16

	// changeEvents omits opens and reads, which change nothing.
	changeEvents = unix.IN_ALL_EVENTS &^ (unix.IN_ACCESS | unix.IN_OPEN | unix.IN_CLOSE_NOWRITE)
)

// hostWatches is the server's side.
type hostWatches struct {
	mu        sync.Mutex
	instances map[*lisafs.Connection]*hostInstance
}

type hostInstance struct {
	fd  int
	ids map[int]struct{}
}

// installHostWatches adds the handler for watch requests to a server, whose working directory must be /proc/self/fd.
func installHostWatches(s *lisafs.Server) {
	h, handlers := &hostWatches{instances: map[*lisafs.Connection]*hostInstance{}}, handlersOf(s)
	usual := handlers[lisafs.FGetXattr]
	handlers[lisafs.FGetXattr] = func(c *lisafs.Connection, comm lisafs.Communicator, length uint32) (uint32, error) {
		var req lisafs.FGetXattrReq
		if _, ok := req.CheckedUnmarshal(comm.PayloadBuf(length)); ok {
			r, ok := parseLockRequest(string(req.Name))
			if ok && r.op == listEdited {
				names, err := listEditedOnHost(c, req.FD, r)
				return respond(comm, &lisafs.FGetXattrResp{Value: lisafs.SizedString(names)}), err
			}
			if ok && (r.op == openEvents || r.op == watchFile || r.op == unwatchFile) {
				id, err := h.handle(c, comm, req.FD, r)
				return respond(comm, &lisafs.FGetXattrResp{Value: lisafs.SizedString(strconv.Itoa(id))}), err
			}
		}
		return usual(c, comm, length)
	}
	s.SetHandlers(handlers)
}

func (h *hostWatches) handle(c *lisafs.Connection, comm lisafs.Communicator, file lisafs.FDID, r lockRequest) (id int, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	in := h.instances[c]
	if in == nil {
		in = &hostInstance{ids: map[int]struct{}{}}
		if in.fd, err = unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC); err != nil {
			return 0, err
		}
		h.instances[c] = in
	}
	switch {
	case r.op == openEvents:
		var fd int
		if fd, err = unix.FcntlInt(uintptr(in.fd), unix.F_DUPFD_CLOEXEC, 0); err == nil {
			comm.DonateFD(fd)
		}
	case r.op == unwatchFile:
		delete(in.ids, int(r.start))
		_, err = unix.InotifyRmWatch(in.fd, uint32(r.start)) //nolint:gosec // the kernel rejects an unknown one
	case len(in.ids) >= maxHostWatches:
		err = unix.ENOSPC
	default:
		err = inspect(c, file, func(fd int, _ *unix.Statx_t) (err error) {
			if id, err = unix.InotifyAddWatch(in.fd, strconv.Itoa(fd), changeEvents|unix.IN_EXCL_UNLINK); err == nil {
				in.ids[id] = struct{}{}
			}
			return err
		})
	}
	return id, err
}

// control returns the server's handle of a file, or nil if the file exists only in the sentry.
func (d dentry) control() *lisafs.ClientFD {
	impl := *private.GoferImpl.Of(d.inode())
	if !private.GoferControlFD.In(impl) {
		return nil
	}
	return private.GoferControlFD.Of(impl)
}

// openHostEvents returns a descriptor of the server's inotify instance, or -1.
func openHostEvents(fs *vfs.Filesystem) int {
	top, fds := rootOf(fs).control(), []int{-1}
	req, resp := &lisafs.FGetXattrReq{FD: top.ID(), Name: lisafs.SizedString(lockRequest{op: openEvents}.String())}, &lisafs.FGetXattrResp{}
	length := uint32(req.SizeBytes()) //nolint:gosec // a short message
	if top.Client().SndRcvMessage(lisafs.FGetXattr, length, req.MarshalBytes, resp.CheckedUnmarshal, fds, req.String, resp.String) != nil {
		return -1
	}
	return fds[0]
}

// addHostWatch returns the host's watch descriptor for a file, or 0. The caller holds a reference.
func addHostWatch(ctx context.Context, d dentry) int32 {
	if d.control() == nil {
		return 0
	}
	text, _ := d.control().GetXattr(ctx, lockRequest{op: watchFile}.String(), linux.XATTR_SIZE_MAX) // empty on error
	id, _ := strconv.ParseInt(text, 10, 32)                                                         // then 0
	return int32(id)
}

func removeHostWatch(ctx context.Context, fs *vfs.Filesystem, id int32) {
	r := lockRequest{op: unwatchFile, start: int64(id), end: int64(id)}
	_, _ = rootOf(fs).control().GetXattr(ctx, r.String(), linux.XATTR_SIZE_MAX) // the host may have removed it
}
