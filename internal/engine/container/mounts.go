package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/beneath"
)

// maxPasswd limits how much of a guest's /etc/passwd is read.
const maxPasswd = 1 << 20

// cloneMount returns a detached mount of a host directory, idmapped for a guest.
func (e *Engine) cloneMount(m engine.Mount, ids idRange, mapping *os.File) (*os.File, error) {
	if st, err := os.Stat(m.Dir); errors.Is(err, os.ErrNotExist) || err == nil && !st.IsDir() {
		return nil, errdefs.Invalidf("%s, to be mounted at %s, is not a directory", m.Dir, m.Path)
	}
	if m.Foreign {
		return e.cloneForeign(m, ids)
	}
	mount, err := beneath.Clone(m.Dir, m.Sub)
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", m.Dir, err)
	}
	attributes := uint64(unix.MOUNT_ATTR_NODEV)
	if m.ReadOnly {
		attributes |= unix.MOUNT_ATTR_RDONLY
	}
	if err = idmap(mount, mapping, attributes); err == nil {
		return mount, nil
	}
	_ = mount.Close() // it was never attached
	if errors.Is(err, unix.EINVAL) {
		return nil, errdefs.Unsupportedf("a container cannot mount the volume for %s, because its file system cannot be idmapped: "+
			"use a local volume, or the gvisor engine", m.Path)
	}
	return nil, fmt.Errorf("idmap %s: %w", m.Dir, err)
}

// attach attaches a detached mount. The calling thread must be in the tree's mount namespace.
func (t tree) attach(mount *os.File, at string) error {
	dir, err := t.mkdirAll(at)
	if errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ELOOP) {
		return &engine.MountPointError{Path: at}
	}
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // read-only
	var st unix.Statx_t
	if err := unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH, 0, &st); err != nil {
		return fmt.Errorf("stat %s: %w", at, err)
	}
	if st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return errdefs.Conflictf("the sandbox already has a mount at %s", at)
	}
	if err := unix.MoveMount(int(mount.Fd()), "", int(dir.Fd()), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount at %s: %w", at, err)
	}
	return nil
}

// Mount implements engine.Mounter.
func (e *Engine) Mount(_ context.Context, id types.SandboxID, m engine.Mount) error {
	if err := m.Check(); err != nil {
		return err
	}
	g, err := e.findRunning(id)
	if err != nil {
		return err
	}
	mapping, err := e.ranges.mapping(g.rec.IDs, e.runc.Path)
	if err != nil {
		return err
	}
	mount, err := e.cloneMount(m, g.rec.IDs, mapping)
	if err != nil {
		return err
	}
	defer func() { _ = mount.Close() }() // the namespace has its own reference
	return e.attachVolume(g, mount, m.Path)
}

// PrepareHome implements engine.Chowner.
func (e *Engine) PrepareHome(_ context.Context, id types.SandboxID, name string, paths []string) (owner engine.Owner, err error) {
	g, err := e.findRunning(id)
	if err != nil {
		return owner, err
	}
	err = g.inTree(func(t tree) error {
		var home string
		if owner, home = t.lookUp(name); owner.UID == 0 || !t.ownedBy(home, owner.UID) {
			return nil
		}
		for _, mount := range paths {
			for dir := path.Dir(mount); strings.HasPrefix(dir, home+"/") && t.ownedBy(dir, 0); dir = path.Dir(dir) {
				if err := t.chown(dir, owner); err != nil {
					return err
				}
			}
		}
		return nil
	})
	return owner, err
}

// lookUp returns a user and its home, or root if the guest has no such user.
func (t tree) lookUp(name string) (owner engine.Owner, home string) {
	f, err := t.open("/etc/passwd", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY)
	if err != nil {
		return owner, ""
	}
	defer func() { _ = f.Close() }() // read-only
	var fs unix.Statfs_t
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() || unix.Fstatfs(int(f.Fd()), &fs) != nil || fs.Type != unix.OVERLAYFS_SUPER_MAGIC {
		return owner, "" // reading a file of /proc as the host's root could block, or have effects
	}
	u, err := user.GetExecUser(name, nil, io.LimitReader(f, maxPasswd), nil)
	if err != nil || u.Uid < 0 || u.Uid >= rangeSize || u.Gid < 0 || u.Gid >= rangeSize {
		return owner, ""
	}
	return engine.Owner{UID: uint32(u.Uid), GID: uint32(u.Gid)}, path.Clean(u.Home)
}

// ChownMount implements engine.Chowner.
func (e *Engine) ChownMount(_ context.Context, id types.SandboxID, at string, to engine.Owner) error {
	g, err := e.findRunning(id)
	if err != nil {
		return err
	}
	return g.inTree(func(t tree) error { return t.chown(at, to) })
}
