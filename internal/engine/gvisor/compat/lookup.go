package compat

import (
	"strings"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// LookupStart returns a reference to the directory at which a lookup starts, or the zero value.
func LookupStart(t *kernel.Task, dirfd int32, path string) (start vfs.VirtualDentry) {
	if strings.HasPrefix(path, "/") {
		return t.FSContext().RootDirectory()
	}
	if dirfd == linux.AT_FDCWD {
		return t.FSContext().WorkingDirectory()
	}
	if file := t.GetFile(dirfd); file != nil {
		start = file.VirtualDentry()
		start.IncRef()
		file.DecRef(t)
	}
	return start
}
