package gvisor

import (
	"context"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// ScheduleCPUs runs the CPU scheduler for the guests of all engines, until ctx is done.
func (e *Engine) ScheduleCPUs(ctx context.Context) { e.cgroups.Schedule(ctx, e.program) }

// passCPUFiles adds the files from which a sentry learns its CPU time, and whether the node is contended.
func (s *startOp) passCPUFiles(passed map[int]*os.File) (closeFiles func(), err error) {
	used, err := os.Open(s.e.cgroups.File(s.spec.ID, "cpuacct", s.e.cgroups.CPUTimeFile()))
	if err != nil {
		return nil, fmt.Errorf("open cgroup: %w", err)
	}
	passed[sentryproto.CPUTimeFile] = used
	files := []*os.File{used}
	if flag, err := s.e.cgroups.OpenContention(); err == nil { // the sentry works without it
		passed[sentryproto.ContentionFile], files = flag, append(files, flag)
	}
	return func() { closefds.All(files) }, nil
}
