package sftpd

import (
	"cmp"
	"os"

	"golang.org/x/sys/unix"
)

// The flags of the attributes that are present.
const (
	hasSize = 1 << iota
	hasOwner
	hasMode
	hasTimes
)

// attributes are the properties of a file that a client wants to set.
type attributes struct {
	flags              int64
	size               int64
	uid, gid           int
	mode               uint32
	accessed, modified int64
}

// attributes ignores the extended attributes, which are the end of every request that has them.
func (d *decoder) attributes() attributes {
	a := attributes{flags: d.number(4)}
	if a.flags&hasSize != 0 {
		a.size = d.number(8)
	}
	if a.flags&hasOwner != 0 {
		a.uid, a.gid = int(d.number(4)), int(d.number(4))
	}
	if a.flags&hasMode != 0 {
		a.mode = uint32(d.number(4) & 0o7777)
	}
	if a.flags&hasTimes != 0 {
		a.accessed, a.modified = d.number(4), d.number(4)
	}
	return a
}

func (a *attributes) modeOr(byDefault uint32) uint32 {
	if a.flags&hasMode == 0 {
		return byDefault
	}
	return a.mode
}

// apply calls the function of each attribute that is present, even after a failure, and returns the last error.
func (a *attributes) apply(size, mode, times, owner func() error) (err error) {
	for _, step := range []struct {
		flag int64
		set  func() error
	}{{hasSize, size}, {hasMode, mode}, {hasTimes, times}, {hasOwner, owner}} {
		if a.flags&step.flag != 0 {
			err = cmp.Or(step.set(), err)
		}
	}
	return err
}

func (a *attributes) applyToPath(path string, flags int, chmod func(string, uint32) error) error {
	times := []unix.Timespec{{Sec: a.accessed}, {Sec: a.modified}}
	return a.apply(
		func() error { return unix.Truncate(path, a.size) },
		func() error { return chmod(path, a.mode) },
		func() error { return unix.UtimesNanoAt(unix.AT_FDCWD, path, times, flags) },
		func() error { return unix.Fchownat(unix.AT_FDCWD, path, a.uid, a.gid, flags) },
	)
}

func setstat(a *arguments) error { return a.attributes.applyToPath(a.texts[0], 0, unix.Chmod) }

func lsetstat(a *arguments) error {
	if a.attributes.flags&hasSize != 0 {
		return unix.EINVAL
	}
	return a.attributes.applyToPath(a.texts[0], unix.AT_SYMLINK_NOFOLLOW, func(path string, mode uint32) error {
		if _, err := os.Readlink(path); err == nil { // a link has no mode
			return unix.EOPNOTSUPP
		}
		return unix.Chmod(path, mode)
	})
}

func fsetstat(h *handle, args *arguments) error {
	a := &args.attributes
	return a.apply(
		func() error { return unix.Ftruncate(h.fd, a.size) },
		func() error { return unix.Fchmod(h.fd, a.mode) },
		func() error { return unix.Futimes(h.fd, []unix.Timeval{{Sec: a.accessed}, {Sec: a.modified}}) },
		func() error { return unix.Fchown(h.fd, a.uid, a.gid) },
	)
}

//nolint:gosec // the protocol has unsigned sizes, and times of 32 bits
func (p *packet) addAttributes(st *unix.Stat_t) {
	p.add32(hasSize | hasOwner | hasMode | hasTimes)
	p.add64(uint64(st.Size))
	p.add32(st.Uid, st.Gid, st.Mode, uint32(st.Atim.Sec), uint32(st.Mtim.Sec))
}

func (s *server) stat(get func(string, *unix.Stat_t) error) func(*arguments) error {
	return func(a *arguments) error {
		var st unix.Stat_t
		err := get(a.texts[0], &st)
		s.respond(typeAttributes).addAttributes(&st)
		return err
	}
}

func (s *server) fstat(h *handle, _ *arguments) error {
	var st unix.Stat_t
	err := unix.Fstat(h.fd, &st)
	s.respond(typeAttributes).addAttributes(&st)
	return err
}

//nolint:gosec // none of the sizes is negative
func (p *packet) addFileSystem(st *unix.Statfs_t) {
	id := uint64(uint32(st.Fsid.Val[1]))<<32 | uint64(uint32(st.Fsid.Val[0]))
	p.add64(uint64(st.Bsize), uint64(cmp.Or(st.Frsize, st.Bsize)), st.Blocks, st.Bfree, st.Bavail, st.Files, st.Ffree, st.Ffree)
	p.add64(id, uint64(st.Flags&(unix.ST_RDONLY|unix.ST_NOSUID)), uint64(st.Namelen))
}

func (s *server) statvfs(a *arguments) error {
	var st unix.Statfs_t
	err := unix.Statfs(a.texts[0], &st)
	s.respond(typeExtendedReply).addFileSystem(&st)
	return err
}

func (s *server) fstatvfs(h *handle, _ *arguments) error {
	var st unix.Statfs_t
	err := unix.Fstatfs(h.fd, &st)
	s.respond(typeExtendedReply).addFileSystem(&st)
	return err
}
