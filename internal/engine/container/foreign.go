package container

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/beneath"
)

// cloneForeign returns a detached, read-only mount of a directory that users of the host own.
func (e *Engine) cloneForeign(m engine.Mount, ids idRange) (*os.File, error) {
	if !m.ReadOnly {
		return nil, errdefs.Unsupportedf("a container could create setuid files in the host directory for %s: mount it read-only, or use the gvisor engine", m.Path)
	}
	mount, err := beneath.Clone(m.Dir, m.Sub)
	if err == nil {
		err = e.restrictForeign(mount, m.Owner, ids)
	}
	if err != nil {
		_ = mount.Close() // nil, or never attached
		return nil, fmt.Errorf("mount the host directory for %s: %w", m.Path, err)
	}
	return mount, nil
}

// restrictForeign makes a mount read-only, and maps the owner of its top directory to a user of the guest. All other files belong to
// nobody, as do those of a file system that cannot be idmapped, such as NFS.
func (e *Engine) restrictForeign(mount *os.File, to engine.Owner, ids idRange) error {
	const attributes = unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	var st unix.Stat_t
	if err := unix.Fstat(int(mount.Fd()), &st); err != nil {
		return err
	}
	one := func(stored, seen uint32) []syscall.SysProcIDMap {
		return []syscall.SysProcIDMap{{ContainerID: int(stored), HostID: ids.base() + int(seen), Size: 1}}
	}
	err := onThread(func() error {
		mapping, err := newUserNamespace(one(st.Uid, to.UID), one(st.Gid, to.GID), e.runc.Path)
		if err != nil {
			return err
		}
		return errors.Join(idmap(mount, mapping, attributes), mapping.Close())
	})
	if errors.Is(err, unix.EINVAL) {
		return unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: attributes, Propagation: unix.MS_PRIVATE})
	}
	return err
}
