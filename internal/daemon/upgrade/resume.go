package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// ResumeJob starts a supervisor for a job that has lost its own, as in a power failure. A daemon calls it with its version as early as
// possible, so that a failure of its start causes a rollback.
func ResumeJob(dataDir, version string) error {
	var j Job
	err := readState(dataDir, jobFile, &j)
	if _, missing := errors.AsType[*os.PathError](err); missing || isBusy(dataDir) {
		return nil
	}
	if _, running := datadir.HolderOf(dataDir); running || err != nil {
		return err
	}
	if j.lock, err = tryLock(dataDir, jobLock); err != nil {
		return err
	}
	defer func() { _ = j.lock.Close() }() // a supervisor has its own copy
	j.DataDir = dataDir
	if _, err := os.Stat(j.previousBinary()); err == nil && version == j.Version {
		j.Daemon = os.Getpid()
		return j.spawn()
	}
	j.forget()
	for _, name := range TemporaryFiles(j.Binary) {
		_ = os.Remove(name) // otherwise the next job replaces it
	}
	return nil
}

// forget deletes the stored job.
func (j *Job) forget() {
	_ = os.Remove(filepath.Join(j.DataDir, Dir, jobFile)) // a job without its previous binary is not resumed either
}

// awaitDaemon checks the health of the daemon that has resumed the job. It has no baseline, because a reboot ends sandboxes and VMs.
func (j *Job) awaitDaemon(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, j.Timeout)
	defer cancel()
	return awaitStable(ctx, func(ctx context.Context) error { return checkHealth(ctx, j.DataDir, j.Version, baseline{}) }, func() bool {
		_, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", j.Daemon))
		return err == nil
	})
}
