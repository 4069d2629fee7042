package sentrymain

import (
	"gvisor.dev/gvisor/pkg/control/server"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	runscboot "gvisor.dev/gvisor/runsc/boot"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// kernelOf returns the loader's current kernel. A restore replaces it.
func kernelOf(l *runscboot.Loader) *kernel.Kernel { return *private.LoaderKernel.Of(l) }

// controlServer returns the server of the sentry's control socket.
func controlServer(l *runscboot.Loader) *server.Server {
	return *private.ControllerServer.Of(private.LoaderController.Get(l))
}

// managerOf returns the object that serves gVisor's own control calls.
func managerOf(l *runscboot.Loader) saver {
	return private.ControllerManager.Get(private.LoaderController.Get(l)).(saver) //nolint:errcheck // every start would fail
}

// restoredMemory returns the memory file that a restore in flight has created.
func restoredMemory(l *runscboot.Loader) *pgalloc.MemoryFile {
	return *private.RestorerMemory.Of(private.ManagerRestorer.Get(managerOf(l)))
}

// Pauses is exported because gVisor's control server serves it.
type Pauses struct{ kernel *kernel.Kernel }

// IsPaused reports whether the kernel is paused. Tasks that the memory watch has stopped do not count.
func (p *Pauses) IsPaused(_ *struct{}, paused *bool) error {
	*paused = p.kernel.IsPaused()
	return nil
}
