// Package pty provides the guest's pseudoterminals. It replaces gVisor's devpts, which lacks job control, flow control, timed reads and much
// of line editing.
//
// It runs inside a sentry. Lock order: directory.mu, terminal.mu, the kernel's locks. Neither mutex is held while guest memory is accessed
// or waiters are notified.
package pty

import (
	"maps"
	"slices"
	"strconv"
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/kernfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// Inode numbers, as on Linux.
const (
	rootInode = iota + 1
	multiplexerInode
	firstReplicaInode
)

// maxTerminals limits the terminals of one mount. It is Linux's default for kernel.pty.max.
const maxTerminals = 4096

// Devpts returns the file system type. Each mount has its own terminals.
func Devpts() vfs.FilesystemType { return &devpts{} }

type devpts struct{}

func (*devpts) Name() string { return "devpts" }

func (*devpts) Release(context.Context) {}

func (p *devpts) GetFilesystem(ctx context.Context, v *vfs.VirtualFilesystem, creds *auth.Credentials, _ string, opts vfs.GetFilesystemOptions) (*vfs.Filesystem, *vfs.Dentry, error) {
	dir := &directory{replicaMode: 0o600, owner: auth.NoID, group: auth.NoID, limit: maxTerminals, terminals: map[uint32]*terminal{}}
	for name, value := range vfs.GenericParseMountOptions(opts.Data) {
		if !dir.setOption(creds.UserNamespace, name, value) {
			return nil, nil, linuxerr.EINVAL
		}
	}
	minor, err := v.GetAnonBlockDevMinor()
	if err != nil {
		return nil, nil, err
	}
	fs, root, multiplexer := &filesystem{minor: minor}, &kernfs.Dentry{}, &device{dir: dir}
	fs.NoNegativeDentries = true
	fs.VFSFilesystem().Init(v, p, fs)
	multiplexer.Init(ctx, creds, linux.UNNAMED_MAJOR, minor, multiplexerInode, linux.ModeCharacterDevice|dir.multiplexerMode)
	dir.InodeAttrs.Init(ctx, creds, linux.UNNAMED_MAJOR, minor, rootInode, linux.ModeDirectory|0o755)
	dir.Populate(map[string]kernfs.Inode{"ptmx": multiplexer})
	root.InitRoot(&fs.Filesystem, dir)
	return fs.VFSFilesystem(), root.VFSDentry(), nil
}

type filesystem struct {
	kernfs.Filesystem
	minor uint32
}

func (*filesystem) MountOptions() string { return "" }

func (f *filesystem) Release(ctx context.Context) {
	f.VFSFilesystem().VirtualFilesystem().PutAnonBlockDevMinor(f.minor)
	f.Filesystem.Release(ctx)
}

// inode has the methods that all inodes share.
type inode struct {
	kernfs.InodeFSOwned
	kernfs.InodeNoopRefCount
	kernfs.InodeNotAnonymous
	kernfs.InodeNotSymlink
}

func (*inode) StatFS(context.Context, *vfs.Filesystem) (linux.Statfs, error) {
	return vfs.GenericStatFS(linux.DEVPTS_SUPER_MAGIC), nil
}

// directory is the root of a mount.
type directory struct {
	inode
	kernfs.InodeAlwaysValid
	kernfs.InodeDirectoryNoNewChildren
	kernfs.InodeAttrs
	kernfs.InodeWatches
	kernfs.OrderedChildren
	locks vfs.FileLocks

	replicaMode, multiplexerMode linux.FileMode
	owner                        auth.KUID // auth.NoID stands for a terminal's creator
	group                        auth.KGID
	limit                        uint32

	mu sync.Mutex `state:"nosave"`
	// terminals includes those that are hung up but still open. They keep their number, but have no name.
	terminals map[uint32]*terminal
}

// setOption applies a mount option and reports whether it is valid.
func (d *directory) setOption(users *auth.UserNamespace, name, value string) bool {
	mode, badMode := strconv.ParseUint(value, 8, 16)
	number, badNumber := strconv.ParseUint(value, 10, 32)
	switch name {
	case "mode":
		d.replicaMode = linux.FileMode(mode) & linux.PermissionsMask
		return badMode == nil
	case "ptmxmode":
		d.multiplexerMode = linux.FileMode(mode) & linux.PermissionsMask
		return badMode == nil
	case "uid":
		d.owner = users.MapToKUID(auth.UID(number))
		return badNumber == nil && d.owner.Ok()
	case "gid":
		d.group = users.MapToKGID(auth.GID(number))
		return badNumber == nil && d.group.Ok()
	case "max":
		d.limit = min(uint32(number), maxTerminals)
		return badNumber == nil
	}
	return name == "newinstance"
}

// create adds a terminal with the lowest free number.
func (d *directory) create(ctx context.Context, creds *auth.Credentials) (*terminal, error) {
	owner, group := d.owner, d.group
	if !owner.Ok() {
		owner = creds.FilesystemKUID
	}
	if !group.Ok() {
		group = creds.FilesystemKGID
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for n := range d.limit {
		if d.terminals[n] == nil {
			t := newTerminal(d, n)
			t.replica.InitWithIDs(ctx, owner, group, d.DevMajor(), d.DevMinor(), firstReplicaInode+uint64(n), linux.ModeCharacterDevice|d.replicaMode)
			d.terminals[n] = t
			return t, nil
		}
	}
	return nil, linuxerr.ENOSPC
}

func (d *directory) remove(t *terminal) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.terminals, t.tty.Index())
}

func (d *directory) Open(_ context.Context, rp *vfs.ResolvingPath, at *kernfs.Dentry, opts vfs.OpenOptions) (*vfs.FileDescription, error) {
	f, err := kernfs.NewGenericDirectoryFD(rp.Mount(), at, rp.Credentials(), &d.OrderedChildren, &d.locks, &opts, kernfs.GenericDirectoryFDOptions{})
	if err != nil {
		return nil, err
	}
	return f.VFSFileDescription(), nil
}

func (d *directory) Lookup(ctx context.Context, name string) (kernfs.Inode, error) {
	n, err := strconv.ParseUint(name, 10, 32)
	if err != nil {
		return d.OrderedChildren.Lookup(ctx, name)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if t := d.terminals[uint32(n)]; t != nil && t.name() == name && !t.isHungUp() {
		return t.replica, nil
	}
	return nil, linuxerr.ENOENT
}

// IterDirents lists the terminals whose number is at least first.
func (d *directory) IterDirents(_ context.Context, _ *vfs.Mount, to vfs.IterDirentsCallback, offset, first int64) (int64, error) {
	d.mu.Lock()
	terminals := maps.Clone(d.terminals)
	d.mu.Unlock()
	base := offset - first
	for _, n := range slices.Sorted(maps.Keys(terminals)) {
		t := terminals[n]
		if int64(n) < first || t.isHungUp() {
			continue
		}
		entry := vfs.Dirent{Name: t.name(), Type: linux.DT_CHR, Ino: t.replica.Ino(), NextOff: base + int64(n) + 1}
		if err := to.Handle(entry); err != nil {
			return offset, err
		}
		offset = entry.NextOff
	}
	return offset, nil
}

// device is the inode of a replica, or of the multiplexer ptmx.
type device struct {
	inode
	kernfs.InodeNotDirectory
	kernfs.InodeAttrs
	kernfs.InodeWatches
	locks vfs.FileLocks

	dir      *directory
	terminal *terminal // nil for ptmx
}

func (d *device) Valid(context.Context, *kernfs.Dentry, string) bool {
	return d.terminal == nil || !d.terminal.isHungUp()
}

func (d *device) Open(ctx context.Context, rp *vfs.ResolvingPath, at *kernfs.Dentry, opts vfs.OpenOptions) (*vfs.FileDescription, error) {
	path := vfs.MakeVirtualDentry(rp.Mount(), at.VFSDentry())
	if d.terminal != nil {
		return d.terminal.openReplica(ctx, path, opts.Flags)
	}
	t, err := d.dir.create(ctx, rp.Credentials())
	if err != nil {
		return nil, err
	}
	return newFile(ctx, d, t, path, opts.Flags)
}

func (d *device) Stat(ctx context.Context, fs *vfs.Filesystem, opts vfs.StatOptions) (linux.Statx, error) {
	s, err := d.InodeAttrs.Stat(ctx, fs, opts)
	s.Blksize, s.RdevMajor, s.RdevMinor = 1024, linux.TTYAUX_MAJOR, linux.PTMX_MINOR
	if d.terminal != nil {
		s.RdevMajor, s.RdevMinor = linux.UNIX98_PTY_REPLICA_MAJOR, d.terminal.tty.Index()
	}
	return s, err
}

func (d *device) SetStat(ctx context.Context, fs *vfs.Filesystem, creds *auth.Credentials, opts vfs.SetStatOptions) error {
	if opts.Stat.Mask&linux.STATX_SIZE != 0 {
		return linuxerr.EINVAL
	}
	return d.InodeAttrs.SetStat(ctx, fs, creds, opts)
}
