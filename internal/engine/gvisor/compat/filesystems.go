package compat

import (
	stdcontext "context"
	"reflect"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/kernfs"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/proc"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// ReplaceFilesystems replaces gVisor's file system types of the same names, before the guest starts. A restored kernel has them already.
func ReplaceFilesystems(k *kernel.Kernel, types ...vfs.FilesystemType) {
	if k.GlobalInit() != nil {
		return
	}
	for _, t := range types {
		private.FilesystemTypes.Value(k.VFS()).SetMapIndex(reflect.ValueOf(t.Name()), reflect.Value{})
		k.VFS().MustRegisterFilesystemType(t.Name(), t, &vfs.RegisterFilesystemTypeOptions{AllowUserMount: true, AllowUserList: true})
	}
}

// Procfs returns gVisor's proc file system with the files that vmstat, swapon and psutil need.
func Procfs() vfs.FilesystemType { return &procfs{} }

type procfs struct{ proc.FilesystemType }

// procRoot is the root inode of gVisor's proc file system.
type procRoot interface {
	DevMinor() uint32
	Populate(children map[string]kernfs.Inode) uint32
}

func (p *procfs) GetFilesystem(ctx context.Context, v *vfs.VirtualFilesystem, creds *auth.Credentials, source string, opts vfs.GetFilesystemOptions) (*vfs.Filesystem, *vfs.Dentry, error) {
	fs, root, err := p.FilesystemType.GetFilesystem(ctx, v, creds, source, opts)
	if err != nil {
		return nil, nil, err
	}
	dir, numbers := root.Impl().(*kernfs.Dentry).Inode().(procRoot), fs.Impl().(interface{ NextIno() uint64 }) //nolint:errcheck // every boot checks them
	file := func(text string) kernfs.Inode {
		f := &kernfs.DynamicBytesFile{}
		f.InitWithIDs(ctx, auth.RootKUID, auth.RootKGID, linux.UNNAMED_MAJOR, dir.DevMinor(), numbers.NextIno(), &vfs.StaticData{Data: text}, 0o444)
		return f
	}
	dir.Populate(map[string]kernfs.Inode{ // a guest has neither block devices nor swap
		"vmstat":    file("pgpgin 0\npgpgout 0\npswpin 0\npswpout 0\n"),
		"swaps":     file("Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n"),
		"diskstats": file(""),
	})
	return fs, root, nil
}

func (*procfs) StateTypeName() string                      { return "cloister.procfs" }
func (*procfs) StateFields() []string                      { return nil }
func (*procfs) StateSave(state.Sink)                       {}
func (*procfs) StateLoad(stdcontext.Context, state.Source) {}
