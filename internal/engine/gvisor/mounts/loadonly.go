package mounts

import (
	"context"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// A guest that is loaded only for its files needs no volumes. gVisor would reopen each of their files and check its type, which a stand-in
// server cannot know. Each checkpoint therefore has a loadHook, which runs before that and hides the volumes. For any other guest,
// it hides the files that are only watched.

const loadHookKey = "cloister-mounts"

// loadOnly is set if the guest will never run.
var loadOnly atomic.Bool //nolint:gochecknoglobals // a sentry has one guest

// SetLoadOnly tells the next restore whether the guest will never run.
func SetLoadOnly(only bool) { loadOnly.Store(only) }

type loadHook struct{ kernel *kernel.Kernel }

// StateTypeName implements state.Type.
func (*loadHook) StateTypeName() string { return "cloister.loadHook" }

// StateFields implements state.Type.
func (*loadHook) StateFields() []string { return []string{"kernel"} }

// StateSave implements state.SaverLoader.
func (h *loadHook) StateSave(to state.Sink) { to.Save(0, &h.kernel) }

// StateLoad implements state.SaverLoader.
func (h *loadHook) StateLoad(_ context.Context, from state.Source) {
	from.Load(0, &h.kernel)
	from.AfterLoad(func() {
		all := *private.Filesystems.Of(h.kernel.VFS())
		for fs := range all {
			switch {
			case mountedAt(fs) == "":
			case loadOnly.Load():
				delete(all, fs)
			default:
				hideIdleFiles(fs)
			}
		}
	})
}
