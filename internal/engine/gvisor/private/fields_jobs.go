package private

const threadGroup = "pkg/sentry/kernel.ThreadGroup"

// Job control, and the table of file system types.
//
//nolint:gochecknoglobals // declarations
var (
	TasksMu        = opaque("pkg/sentry/kernel.TaskSet", "mu", "taskSetRWMutex")
	SignalsMu      = opaque("pkg/sentry/kernel.SignalHandlers", "mu", "signalHandlersMutex")
	ProcessExiting = field[bool](threadGroup, "exiting")
	ProcessStopped = field[bool](threadGroup, "groupStopComplete")
	GroupAncestors = field[uint32]("pkg/sentry/kernel.ProcessGroup", "ancestors")

	FilesystemTypes = opaque("pkg/sentry/vfs.VirtualFilesystem", "fsTypes", "map[string]*registeredFilesystemType")
)
