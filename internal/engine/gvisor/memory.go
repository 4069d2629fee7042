package gvisor

import (
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/memwatch"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// groupLimit returns the memory limit of the cgroup of a guest with that much memory.
func (e *Engine) groupLimit(memory int64) int64 {
	return memory + e.cfg.SentryBytes + memwatch.FileAllowance(memory)
}

// openWatchFiles opens the files of the sentry's memory watch: the cgroup's usage and statistics, and the pipe for OOM notices.
func (s *startOp) openWatchFiles() ([]*os.File, error) {
	var files []*os.File
	for _, name := range []string{s.e.cgroups.UsageFile(), "memory.stat"} {
		f, err := os.Open(s.e.cgroups.File(s.spec.ID, "memory", name))
		if err != nil {
			closefds.All(files)
			return nil, fmt.Errorf("open cgroup: %w", err)
		}
		files = append(files, f)
	}
	notices, err := createNoticePipe(s.bundle)
	if err != nil {
		closefds.All(files)
		return nil, err
	}
	return append(files, notices), nil
}
