package private

import (
	"gvisor.dev/gvisor/pkg/erofs"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
)

// The file system of the guest's image.
//
//nolint:gochecknoglobals // declarations
var (
	RegisteredType = field[vfs.FilesystemType]("pkg/sentry/vfs.registeredFilesystemType", "fsType")
	FilesystemImpl = field[vfs.FilesystemImpl]("pkg/sentry/vfs.Filesystem", "impl")
	ImageFile      = field[*erofs.Image]("pkg/sentry/fsimpl/erofs.filesystem", "image")
)
