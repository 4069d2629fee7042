package mounts

import (
	"errors"
	"fmt"
	"slices"

	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fd"
	"gvisor.dev/gvisor/pkg/sentry/checkpoint"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/gofer"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/urpc"
)

// Guest implements the mount calls on a sentry's control socket.
type Guest struct {
	kernel    func() *kernel.Kernel
	container string
}

// NewGuest returns the handler for a guest. k returns the current kernel, which a restore replaces.
func NewGuest(k func() *kernel.Kernel, container string) *Guest {
	return &Guest{kernel: k, container: container}
}

// Method names on the control socket.
const (
	CallMount       = "Guest.Mount"
	CallList        = "Guest.List"
	CallOpenFiles   = "Guest.OpenFiles"
	CallOpenDirs    = "Guest.OpenDirs"
	CallUnlinked    = "Guest.Unlinked"
	CallPrepareHome = "Guest.PrepareHome"
	CallChown       = "Guest.Chown"
)

// MountArgs requests a new mount. Its one file is the socket of a mount server.
type MountArgs struct {
	urpc.FilePayload

	Path     string
	ReadOnly bool
	Shared   bool
}

// Mounted is the result of Mount. Sentries of earlier releases leave it empty.
type Mounted struct {
	// Taken means that the guest already has a host directory at the path.
	Taken bool
	// OnFile means that the path, or a part of it, is not a directory.
	OnFile bool
}

// Mount adds a mount to a running guest, like those that it started with. The mount server may still be starting.
func (g *Guest) Mount(args *MountArgs, out *Mounted) error {
	defer func() {
		for _, f := range args.Files {
			_ = f.Close() // the file system has a duplicate
		}
	}()
	if len(args.Files) != 1 {
		return fmt.Errorf("got %d files, expected one", len(args.Files))
	}
	var paths []string
	if err := g.List(nil, &paths); err != nil {
		return err
	}
	if out.Taken = slices.Contains(paths, args.Path); out.Taken {
		return nil
	}
	err := g.inRoot(func(t *tree) error { return g.mount(t, args) })
	if out.OnFile = errors.Is(err, linuxerr.ENOTDIR); out.OnFile {
		return nil
	}
	return err
}

// inRoot runs do on the guest's files.
func (g *Guest) inRoot(do func(*tree) error) error {
	k := g.kernel()
	init := k.GlobalInit()
	if init == nil || init.Leader() == nil {
		return errors.New("the guest has no processes")
	}
	space := init.Leader().GetMountNamespace()
	if space == nil {
		return errors.New("the guest is exiting")
	}
	ctx := k.SupervisorContext()
	defer space.DecRef(ctx)
	root := space.Root(ctx)
	defer root.DecRef(ctx)
	creds := auth.NewRootCredentials(k.RootUserNamespace())
	return do(&tree{ctx: auth.ContextWithCredentials(ctx, creds), vfs: k.VFS(), space: space, root: root, creds: creds})
}

func (g *Guest) mount(t *tree, args *MountArgs) error {
	if err := t.vfs.MkdirAllAt(t.ctx, args.Path, t.root, t.creds, &vfs.MkdirOptions{Mode: 0o755, ForSyntheticMountpoint: true}, true); err != nil {
		return fmt.Errorf("create %s: %w", args.Path, err)
	}
	options, err := g.options(args)
	if err != nil {
		return err
	}
	inUse.Store(true)
	at := t.at(args.Path)
	at.FollowFinalSymlink = true
	if _, err := t.vfs.MountAt(t.ctx, t.creds, "none", at, gofer.Name, options); err != nil {
		return fmt.Errorf("mount at %s: %w", args.Path, err)
	}
	return nil
}

// options returns the same options that gVisor uses for a guest's initial mounts.
func (g *Guest) options(args *MountArgs) (*vfs.MountOptions, error) {
	own, err := fd.NewFromFile(args.Files[0])
	if err != nil {
		return nil, fmt.Errorf("duplicate the socket: %w", err)
	}
	sock := own.Release()
	data := fmt.Sprintf("trans=fd,rfdno=%d,wfdno=%d,disable_fifo_open", sock, sock)
	if args.Shared {
		data += ",cache=remote_revalidating"
	}
	id := checkpoint.ResourceID{ContainerName: g.container, Path: args.Path}
	return &vfs.MountOptions{ReadOnly: args.ReadOnly, GetFilesystemOptions: vfs.GetFilesystemOptions{
		InternalMount: true, Data: data, InternalData: gofer.InternalFilesystemOptions{UniqueID: id},
	}}, nil
}

// List returns the mount paths that a restore of the guest requires. They include unmounted directories that are still in use.
func (g *Guest) List(_ *struct{}, paths *[]string) error {
	k := g.kernel()
	ctx := k.SupervisorContext()
	for _, fs := range k.VFS().GetFilesystems() {
		if path := mountedAt(fs); path != "" {
			*paths = append(*paths, path)
		}
		fs.DecRef(ctx)
	}
	slices.Sort(*paths)
	return nil
}
