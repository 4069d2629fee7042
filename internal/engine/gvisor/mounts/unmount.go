package mounts

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// CallUnmount is the control call of Guest.Unmount. Sentries before 0.5 lack it.
const CallUnmount = "Guest.Unmount"

// Unmounted is the result of Unmount.
type Unmounted struct {
	// Busy means that the guest still has the mount. Why is empty if the user is unknown.
	Busy bool
	Why  string
}

// Unmount removes the mount that was made at a path, if there is one, and disconnects from its server.
func (g *Guest) Unmount(path *string, out *Unmounted) error {
	var failed error
	err := g.eachMount(func(t *tree, fs *vfs.Filesystem) {
		if mountedAt(fs) != *path {
			return
		}
		if out.Busy = !t.isOnlyMount(fs); out.Busy {
			out.Why = "the sandbox has moved or covered it, or has also mounted it elsewhere, such as in a container"
			return
		}
		if failed = t.unmount(fs); linuxerr.Equals(linuxerr.EBUSY, failed) {
			*out, failed = Unmounted{Busy: true, Why: describeUser(t.ctx, g.kernel(), fs)}, nil
		}
	})
	return errors.Join(err, failed)
}

// isOnlyMount reports whether a file system has one mount, at its original path. Preconditions: the caller has one reference.
func (t *tree) isOnlyMount(fs *vfs.Filesystem) bool {
	at := t.at(mountedAt(fs))
	at.FollowFinalSymlink = true
	top, err := t.vfs.GetDentryAt(t.ctx, t.creds, at, &vfs.GetDentryOptions{})
	if err != nil {
		return false
	}
	defer top.DecRef(t.ctx)
	return top.Mount().Filesystem() == fs && fs.ReadRefs() == 2
}

func (t *tree) unmount(fs *vfs.Filesystem) error {
	if err := fs.Impl().Sync(t.ctx); err != nil && !isShared(fs) { // a shared directory caches no data, and may be gone
		return fmt.Errorf("flush: %w", err)
	}
	at := t.at(mountedAt(fs))
	at.FollowFinalSymlink = true
	if err := t.vfs.UmountAt(vfs.WithMountNamespace(t.ctx, t.space), t.creds, at, &vfs.UmountOptions{}); err != nil {
		return err
	}
	if m := watched.mounts[fs]; m != nil {
		m.close(t.ctx)
	}
	evictCached(t.ctx, fs)
	coherent.Delete(fs)
	return nil
}

// describeUser names a process that has a file or its working directory in a file system, or returns "". Preconditions: no task runs.
func describeUser(ctx context.Context, k *kernel.Kernel, fs *vfs.Filesystem) string {
	for _, t := range k.TaskSet().Root.Tasks() {
		if t.ExitState() != kernel.TaskExitNone {
			continue
		}
		what := ""
		t.FDTable().ForEach(ctx, func(_ int32, file *vfs.FileDescription, _ kernel.FDFlags) bool {
			if file.Mount().Filesystem() == fs {
				what = "a file open"
			}
			return what == ""
		})
		dir := t.FSContext().WorkingDirectory()
		if dir.Mount().Filesystem() == fs {
			what = "its working directory"
		}
		if dir.DecRef(ctx); what != "" {
			return fmt.Sprintf("process %d (%s) has %s in it", k.TaskSet().Root.IDOfThreadGroup(t.ThreadGroup()), t.Name(), what)
		}
	}
	return ""
}

// Withdraw removes the i-th directory from a server's mount namespace. It returns EBUSY while any process has a file open through it.
func Withdraw(ns *os.File, i int) error {
	err := Within(ns, func() error { return unix.Unmount(mountPoint(i), unix.UMOUNT_NOFOLLOW) })
	if errors.Is(err, unix.EINVAL) { // it was withdrawn before
		return nil
	}
	return err
}
