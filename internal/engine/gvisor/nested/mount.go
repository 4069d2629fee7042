package nested

import (
	"path"
	"strings"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/overlay"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

const (
	// firstDirectory lies between the inode numbers of the disk's directories and those of its written files.
	firstDirectory = 1 << 29
	// firstDevice lies above the minor numbers that gVisor allocates.
	firstDevice = 1 << 19
)

// overlayType is gVisor's overlay file system, extended to layers on the guest's disk.
type overlayType struct{ overlay.FilesystemType }

func (o overlayType) GetFilesystem(ctx context.Context, v *vfs.VirtualFilesystem, creds *auth.Credentials, source string, opts vfs.GetFilesystemOptions) (*vfs.Filesystem, *vfs.Dentry, error) {
	if opts.InternalMount || opts.InternalData != nil {
		return o.FilesystemType.GetFilesystem(ctx, v, creds, source, opts)
	}
	m := &mount{ctx: ctx, vfs: v, creds: creds, options: vfs.GenericParseMountOptions(opts.Data)}
	defer m.release()
	if m.findLayers() != nil || !m.disk.Ok() { // gVisor reports the error
		return o.FilesystemType.GetFilesystem(ctx, v, creds, source, opts)
	}
	if m.wouldHideImages() {
		return nil, nil, linuxerr.EINVAL
	}
	w := newView(v, m.disk)
	defer w.vfsfs.DecRef(ctx)
	layers, err := m.privateLayers(w)
	if err != nil {
		return nil, nil, err
	}
	opts.Data, opts.InternalData = m.otherOptions(), layers
	fs, root, err := o.FilesystemType.GetFilesystem(ctx, v, creds, source, opts)
	if err == nil {
		w.device = unifyDevices(fs, root)
	}
	return fs, root, err
}

// mount is one request to mount an overlay.
type mount struct {
	ctx     context.Context // the task, for the duration of one call
	vfs     *vfs.VirtualFilesystem
	creds   *auth.Credentials
	options map[string]string

	lowers      []vfs.VirtualDentry
	upper, work vfs.VirtualDentry
	disk        vfs.VirtualDentry // any layer on the disk
	held        []vfs.VirtualDentry
}

func (m *mount) release() {
	for _, dir := range m.held {
		dir.DecRef(m.ctx)
	}
}

func isDisk(dir vfs.VirtualDentry) bool {
	_, ok := packed.UpperOf(dir.Mount().Filesystem())
	return ok
}

// findLayers resolves the directories. An upper layer must be on the disk or on a tmpfs.
func (m *mount) findLayers() (err error) {
	for name := range strings.SplitSeq(m.options["lowerdir"], ":") {
		dir, err := m.resolve(name)
		if err != nil {
			return err
		}
		if m.lowers = append(m.lowers, dir); isDisk(dir) {
			m.disk = dir
		}
	}
	name, ok := m.options["upperdir"]
	if !ok {
		return nil
	}
	if m.upper, err = m.resolve(name); err != nil {
		return err
	}
	if isDisk(m.upper) {
		m.disk = m.upper
	} else if m.upper.Mount().Filesystem().FilesystemType().Name() != tmpfs.Name {
		return linuxerr.EINVAL
	}
	m.work, err = m.resolve(m.options["workdir"])
	return err
}

// resolve returns a directory, which is valid until release.
func (m *mount) resolve(name string) (vfs.VirtualDentry, error) {
	root, start := vfs.RootFromContext(m.ctx), vfs.WorkingDirectoryFromContext(m.ctx)
	for _, dir := range []vfs.VirtualDentry{root, start} {
		if dir.Ok() {
			defer dir.DecRef(m.ctx)
		}
	}
	if path.IsAbs(name) {
		start = root
	}
	if name == "" || !root.Ok() || !start.Ok() {
		return vfs.VirtualDentry{}, linuxerr.EINVAL
	}
	lookup := &vfs.PathOperation{Root: root, Start: start, Path: fspath.Parse(name), FollowFinalSymlink: true}
	dir, err := m.vfs.GetDentryAt(m.ctx, m.creds, lookup, &vfs.GetDentryOptions{CheckSearchable: true})
	if err == nil {
		m.held = append(m.held, dir)
	}
	return dir, err
}

// wouldHideImages reports whether this is Docker's test for overlays, in a data directory that has layers of the driver vfs. Docker does
// not remember that driver, so it would switch to overlay2 and show none of them.
func (m *mount) wouldHideImages() bool {
	data, _, isTest := strings.Cut(m.options["lowerdir"], "/check-overlayfs-support")
	data = strings.TrimSuffix(data, "/overlay2")
	return isTest && m.hasEntries(data+"/vfs/dir") && !m.hasEntries(data+"/overlay2/l")
}

func (m *mount) hasEntries(name string) bool {
	dir, err := m.resolve(name)
	if err != nil {
		return false
	}
	file, err := m.vfs.OpenAt(m.ctx, m.creds, &vfs.PathOperation{Root: dir, Start: dir}, &vfs.OpenOptions{Flags: linux.O_DIRECTORY})
	if err != nil {
		return false
	}
	defer file.DecRef(m.ctx)
	return linuxerr.Equals(linuxerr.ENOTEMPTY, file.IterDirents(m.ctx, vfs.IterDirentsCallbackFunc(func(e vfs.Dirent) error {
		if e.Name == "." || e.Name == ".." {
			return nil
		}
		return linuxerr.ENOTEMPTY
	})))
}

// privateLayers gives each layer a mount of its own, as gVisor does. Those of the disk's layers lead through the view.
func (m *mount) privateLayers(w *view) (layers overlay.FilesystemOptions, err error) {
	clone := func(dir vfs.VirtualDentry, readOnly bool) vfs.VirtualDentry {
		if denied := m.vfs.CheckClonePrivateMount(m.ctx, m.creds, dir); denied != nil {
			err = denied
		}
		fs, options := dir.Mount().Filesystem(), dir.Mount().Options()
		if isDisk(dir) {
			fs = &w.vfsfs
		}
		options.ReadOnly = options.ReadOnly || readOnly
		dir.Dentry().IncRef()
		root := vfs.MakeVirtualDentry(m.vfs.NewDisconnectedMount(fs, dir.Dentry(), &options), dir.Dentry())
		m.held = append(m.held, root)
		return root
	}
	for _, dir := range m.lowers {
		layers.LowerRoots = append(layers.LowerRoots, clone(dir, true))
	}
	if m.upper.Ok() {
		layers.UpperRoot = clone(m.upper, false)
		// Linux creates this directory, and Docker changes its owner. It may exist.
		_ = m.vfs.MkdirAt(m.ctx, m.creds, &vfs.PathOperation{Root: m.work, Start: m.work, Path: fspath.Parse("work")}, &vfs.MkdirOptions{Mode: linux.ModeUserAll})
	}
	return layers, err
}

// otherOptions returns the options that are left for gVisor. It would reject even those that describe what it does anyway.
func (m *mount) otherOptions() string {
	var rest []string
	for key, value := range m.options {
		switch option := strings.TrimSuffix(key+"="+value, "="); {
		case key == "lowerdir", key == "upperdir", key == "workdir", key == "volatile", key == "xino":
		case option == "index=off", option == "metacopy=off", option == "redirect_dir=off", option == "redirect_dir=nofollow":
		default:
			rest = append(rest, option)
		}
	}
	return strings.Join(rest, ",")
}

// unifyDevices gives the directories and files of a new overlay one device, as Linux does if the layers share a file system. The overlay
// frees the number of each role separately, so the shared number is not one of the allocator's.
func unifyDevices(fs *vfs.Filesystem, root *vfs.Dentry) (minor uint32) {
	directories, lowers := private.OverlayDevice.Of(fs.Impl()), *private.OverlayLowerDevices.Of(fs.Impl())
	minor = firstDevice + *directories
	lowers[private.Device{}] = *directories // no layer has this device, so the entry only frees the allocated number
	lowers[private.Device{Major: linux.UNNAMED_MAJOR, Minor: minor}] = minor
	*directories = minor
	private.OverlayMinor.Of(root.Impl()).Store(minor)
	*private.OverlayLastDirIno.Of(fs.Impl()) += firstDirectory
	return minor
}
