package gvisor

import (
	"reflect"
	"unsafe"

	"gvisor.dev/gvisor/pkg/control/server"
	"gvisor.dev/gvisor/pkg/fd"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	runscboot "gvisor.dev/gvisor/runsc/boot"
	"gvisor.dev/gvisor/runsc/specutils"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
)

// loaderField is the path to an unexported field of gVisor's loader. TestLoaderFields checks the paths against the linked gVisor version.
type loaderField[T any] []string

// of returns a pointer to the field in l.
func (f loaderField[T]) of(l *runscboot.Loader) *T {
	v := reflect.ValueOf(l)
	for _, name := range f {
		v = reflect.Indirect(v).FieldByName(name)
	}
	return (*T)(unsafe.Pointer(v.UnsafeAddr())) //nolint:gosec // see above
}

//nolint:gochecknoglobals // names
var (
	firstProcess  = loaderField[kernel.CreateProcessArgs]{"root", "procArgs"}
	mountConfigs  = loaderField[[]specutils.GoferMountConf]{"root", "goferMountConfs"}
	mountFiles    = loaderField[[]*fd.FD]{"root", "goferFDs"}
	containerName = loaderField[string]{"root", "containerName"}
	mountHints    = loaderField[*runscboot.PodMountHints]{"mountHints"}
	guestKernel   = loaderField[*kernel.Kernel]{"k"}
	startResult   = loaderField[chan error]{"ctrl", "manager", "startResultChan"}
	controlServer = loaderField[*server.Server]{"ctrl", "srv"}
	// restoredMemory exists only during a restore.
	restoredMemory = loaderField[*pgalloc.MemoryFile]{"ctrl", "manager", "restorer", "mainMF"}
)

// checkpointerOf returns the object that serves gVisor's own control calls.
func checkpointerOf(l *runscboot.Loader) mapped.Checkpointer {
	v := reflect.ValueOf(l).Elem().FieldByName("ctrl").Elem().FieldByName("manager")
	return reflect.NewAt(v.Type().Elem(), v.UnsafePointer()).Interface().(mapped.Checkpointer) //nolint:errcheck // every start would fail
}
