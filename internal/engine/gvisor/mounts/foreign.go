package mounts

import (
	"slices"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/lisafs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The users of the host also use a foreign directory, and do not mount it with nosuid. The mount server therefore edits the requests for it:
// a new file gets the owner of its directory, chown has no effect, and nothing creates or alters a privileged program. In the responses, all
// files belong to one user of the guest. The rules are in the server, so they also hold for a compromised sentry.

// foreignDirs has the connections that serve foreign directories, with the owner that the guest sees. It is constant once they have started.
type foreignDirs map[*lisafs.Connection]Owner

const setID = unix.S_ISUID | unix.S_ISGID

func (f foreignDirs) install(s *lisafs.Server) {
	h := handlersOf(s)
	f.restrictCreates(h)
	f.restrictChanges(h)
	f.replaceOwners(h)
	s.SetHandlers(h)
}

func (f foreignDirs) restrictCreates(h []lisafs.RPCHandler) {
	editRequest(f, &h[lisafs.OpenCreateAt], func(c *lisafs.Connection, r *lisafs.OpenCreateAtReq) error {
		r.Mode &^= setID
		return inheritOwner(c, r.DirFD, &r.UID, &r.GID)
	})
	editRequest(f, &h[lisafs.MknodAt], func(c *lisafs.Connection, r *lisafs.MknodAtReq) error {
		if r.Mode &^= setID; r.Mode.FileType() != unix.S_IFREG {
			return unix.EPERM
		}
		return inheritOwner(c, r.DirFD, &r.UID, &r.GID)
	})
	editRequest(f, &h[lisafs.MkdirAt], func(c *lisafs.Connection, r *lisafs.MkdirAtReq) error {
		return inheritOwner(c, r.DirFD, &r.UID, &r.GID)
	})
	editRequest(f, &h[lisafs.SymlinkAt], func(c *lisafs.Connection, r *lisafs.SymlinkAtReq) error {
		return inheritOwner(c, r.DirFD, &r.UID, &r.GID)
	})
	editRequest(f, &h[lisafs.LinkAt], func(c *lisafs.Connection, r *lisafs.LinkAtReq) error {
		return inspect(c, r.Target, denyPrivileged)
	})
	editRequest(f, &h[lisafs.RenameAt2], func(_ *lisafs.Connection, r *lisafs.RenameAt2Req) error {
		if r.Flags&unix.RENAME_WHITEOUT != 0 { // it leaves a device
			return unix.EPERM
		}
		return nil
	})
}

func (f foreignDirs) restrictChanges(h []lisafs.RPCHandler) {
	editRequest(f, &h[lisafs.OpenAt], func(c *lisafs.Connection, r *lisafs.OpenAtReq) error {
		if r.Flags&(unix.O_ACCMODE|unix.O_TRUNC) == unix.O_RDONLY {
			return nil
		}
		return inspect(c, r.FD, denyPrivileged)
	})
	editRequest(f, &h[lisafs.SetStat], func(c *lisafs.Connection, r *lisafs.SetStatReq) error {
		r.Mask &^= unix.STATX_UID | unix.STATX_GID // an error would stop root's tar and cp -a
		return inspect(c, r.FD, func(fd int, st *unix.Statx_t) error {
			if st.Mode&unix.S_IFMT != unix.S_IFDIR {
				r.Mode &^= setID
			}
			if r.Mask&(unix.STATX_SIZE|unix.STATX_MODE) != 0 {
				return denyPrivileged(fd, st)
			}
			return nil
		})
	})
}

func (f foreignDirs) replaceOwners(h []lisafs.RPCHandler) {
	editResponse(f, &h[lisafs.Mount], func(o Owner, r *lisafs.MountResp) { o.own(&r.Root.Stat) })
	editResponse(f, &h[lisafs.FStat], Owner.own)
	editResponse(f, &h[lisafs.OpenCreateAt], func(o Owner, r *lisafs.OpenCreateAtResp) { o.own(&r.Child.Stat) })
	editResponse(f, &h[lisafs.MkdirAt], func(o Owner, r *lisafs.MkdirAtResp) { o.own(&r.ChildDir.Stat) })
	editResponse(f, &h[lisafs.MknodAt], func(o Owner, r *lisafs.MknodAtResp) { o.own(&r.Child.Stat) })
	editResponse(f, &h[lisafs.SymlinkAt], func(o Owner, r *lisafs.SymlinkAtResp) { o.own(&r.Symlink.Stat) })
	editResponse(f, &h[lisafs.LinkAt], func(o Owner, r *lisafs.LinkAtResp) { o.own(&r.Link.Stat) })
	editResponse(f, &h[lisafs.Walk], func(o Owner, r *lisafs.WalkResp) {
		for i := range r.Inodes {
			o.own(&r.Inodes[i].Stat)
		}
	})
	editResponse(f, &h[lisafs.WalkStat], func(o Owner, r *lisafs.WalkStatResp) {
		for i := range r.Stats {
			o.own(&r.Stats[i])
		}
	})
}

func (o Owner) own(st *lisafs.Statx) { st.UID, st.GID = o.UID, o.GID }

// inspect calls do with the host's descriptor and attributes of a served file.
func inspect(c *lisafs.Connection, id lisafs.FDID, do func(fd int, st *unix.Statx_t) error) error {
	fd, err := private.LookupControlFD(c, id)
	if err != nil {
		return err
	}
	defer fd.DecRef(nil)
	host := *private.ServedHostFD.Of(*private.ServedImpl.Of(fd))
	var st unix.Statx_t
	if err := unix.Statx(host, "", unix.AT_EMPTY_PATH, unix.STATX_TYPE|unix.STATX_MODE|unix.STATX_UID|unix.STATX_GID, &st); err != nil {
		return err
	}
	return do(host, &st)
}

func inheritOwner(c *lisafs.Connection, dir lisafs.FDID, uid *lisafs.UID, gid *lisafs.GID) error {
	return inspect(c, dir, func(_ int, st *unix.Statx_t) error {
		*uid, *gid = lisafs.UID(st.Uid), lisafs.GID(st.Gid)
		return nil
	})
}

// denyPrivileged rejects a device, or a program that gains privileges. Linux does not remove them after a write through a mapping.
func denyPrivileged(fd int, st *unix.Statx_t) error {
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFCHR, unix.S_IFBLK:
		return unix.EPERM
	case unix.S_IFREG:
		if size, _ := unix.Fgetxattr(fd, "security.capability", nil); size > 0 || st.Mode&setID != 0 { // an error means no capabilities
			return unix.EPERM
		}
	}
	return nil
}

// message is a pointer to a request or a response.
type message[T any] interface {
	*T
	response
	CheckedUnmarshal(src []byte) ([]byte, bool)
}

// editRequest makes a handler edit or reject the requests for foreign directories first.
func editRequest[T any, P message[T]](f foreignDirs, handler *lisafs.RPCHandler, edit func(*lisafs.Connection, P) error) {
	usual := *handler
	*handler = func(c *lisafs.Connection, comm lisafs.Communicator, length uint32) (uint32, error) {
		if _, foreign := f[c]; !foreign {
			return usual(c, comm, length)
		}
		req, payload := P(new(T)), slices.Clone(comm.PayloadBuf(length))
		if _, ok := req.CheckedUnmarshal(payload); !ok {
			return 0, unix.EIO
		}
		if err := edit(c, req); err != nil {
			return 0, err
		}
		req.MarshalBytes(payload)
		return usual(c, &editedRequest{Communicator: comm, payload: payload}, length)
	}
}

// editedRequest gives a handler its request from private memory. The sentry can write to the usual buffer at any time.
type editedRequest struct {
	lisafs.Communicator

	payload []byte
}

// PayloadBuf returns the request on the first call, and then the buffer for the response.
func (e *editedRequest) PayloadBuf(size uint32) []byte {
	if payload := e.payload; payload != nil {
		e.payload = nil
		return payload
	}
	return e.Communicator.PayloadBuf(size)
}

// editResponse makes a handler edit its responses for foreign directories.
func editResponse[T any, P message[T]](f foreignDirs, handler *lisafs.RPCHandler, edit func(Owner, P)) {
	usual := *handler
	*handler = func(c *lisafs.Connection, comm lisafs.Communicator, length uint32) (uint32, error) {
		length, err := usual(c, comm, length)
		owner, foreign := f[c]
		if err != nil || !foreign {
			return length, err
		}
		resp := P(new(T))
		if _, ok := resp.CheckedUnmarshal(comm.PayloadBuf(length)); !ok {
			return 0, unix.EIO
		}
		edit(owner, resp)
		return respond(comm, resp), nil
	}
}
