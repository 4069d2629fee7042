package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/lockfile"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// Dir is the entry of the data directory that contains the state of upgrades.
const Dir = "upgrade"

// The files in Dir.
const (
	jobLock     = "job.lock"
	jobFile     = "job.json"
	resultFile  = "result.json"
	rolloutLock = "rollout.lock"
	pendingFile = "pending.json"
)

const (
	pollInterval = 250 * time.Millisecond
	// lockTimeout covers the moment for which isBusy holds a lock.
	lockTimeout = 2 * time.Second
)

var errNoResult = errors.New("its upgrade did not start, or ended without a result, as after a reboot: check `cloister status` on it")

// Result is the outcome of a host's last Job.
type Result struct {
	ID string `json:"id"`
	// Error is empty if the host runs the new version and is healthy.
	Error string `json:"error,omitempty"`
}

// Of returns the error of the finished job with an ID.
func (r Result) Of(id string) error {
	switch {
	case r.ID != id:
		return errNoResult
	case r.Error != "":
		return errors.New(r.Error)
	}
	return nil
}

// Await waits until no job is in progress on this host, and returns the last result.
func Await(ctx context.Context, dataDir string) (Result, error) {
	for isBusy(dataDir) {
		if !retry.Wait(ctx, pollInterval) {
			return Result{}, context.Cause(ctx)
		}
	}
	return lastResult(dataDir), nil
}

func lastResult(dataDir string) Result {
	var r Result
	_ = readState(dataDir, resultFile, &r) // missing before the first job
	return r
}

// isBusy reports whether a job is in progress.
func isBusy(dataDir string) bool {
	f, err := os.Open(filepath.Join(dataDir, Dir, jobLock)) //nolint:gosec // our own file
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // releases the lock
	return unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}

// tryLock locks a file in Dir until it is closed. It returns ErrConflict if another process has the lock.
func tryLock(dataDir, name string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Join(dataDir, Dir), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dataDir, Dir, name), os.O_RDWR|os.O_CREATE, 0o600) //nolint:gosec // our own file
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), lockTimeout)
	defer cancel()
	if err = lockfile.Wait(ctx, f, nil); err == nil {
		return f, nil
	}
	_ = f.Close()
	if errors.Is(err, lockfile.ErrLocked) {
		err = errdefs.Conflictf("another upgrade is in progress: retry when it has finished")
	}
	return nil, err
}

func writeState(dataDir, name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return durable.Write(filepath.Join(dataDir, Dir, name), text, 0o600)
}

func readState(dataDir, name string, v any) error {
	text, err := os.ReadFile(filepath.Join(dataDir, Dir, name)) //nolint:gosec // our own file
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}
