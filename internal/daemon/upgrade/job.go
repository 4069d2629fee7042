package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	// SupervisorCommand is the hidden subcommand that calls Supervise.
	SupervisorCommand = "upgrade-host"
	// VersionFlag makes that command only print the binary's version.
	VersionFlag = "print-version"
	// DefaultTimeout is the default of Job.Timeout.
	DefaultTimeout = 5 * time.Minute
	// lockFD is the file descriptor at which the supervisor inherits the host's lock.
	lockFD = 3
)

// Job is the upgrade of one daemon. Call Prepare, change the files, and then call Start or Cancel.
type Job struct {
	// ID identifies the job's Result.
	ID      string `json:"id"`
	DataDir string `json:"data_dir"`
	// Binary is the path of the installed binary. If Staged is set, the supervisor first moves that file there.
	Binary string `json:"binary"`
	Staged string `json:"staged,omitempty"`
	// Version is what the new daemon must report.
	Version string `json:"version"`
	// Unit starts the daemon. Without a unit, Binary runs with Args.
	Unit systemd.Unit `json:"unit,omitempty"`
	Args []string     `json:"args,omitempty"`
	// Timeout is how long a daemon may take to start and become healthy, and StopTimeout how long it may take to stop.
	Timeout     time.Duration `json:"timeout"`
	StopTimeout time.Duration `json:"stop_timeout"`
	// Reload lets the running daemon start its successor, if it can. That retains its command line, so Unit and Args must be unchanged.
	Reload bool `json:"reload,omitempty"`
	// AddressChanges means that a server's members cannot reconnect until they get its new address.
	AddressChanges bool `json:"address_changes,omitempty"`

	// Previous is the version that a rollback restores. Saved has the contents of its settings files, or nil for a missing file.
	Previous string           `json:"previous"`
	Saved    durable.Contents `json:"saved"`
	// Daemon is the PID of the new version's daemon if the job is resumed, and otherwise 0.
	Daemon int `json:"daemon,omitempty"`

	lock *os.File
}

// previousBinary is where the running daemon's binary is saved until the job ends.
func (j *Job) previousBinary() string { return sibling(j.Binary, "previous") }

// Prepare locks the host, and saves the running binary, the stored start and the given settings files. It returns ErrConflict if another
// job is in progress or no daemon is running.
func (j *Job) Prepare(settings ...string) (err error) {
	if j.lock, err = tryLock(j.DataDir, jobLock); err != nil {
		return err
	}
	if err = j.save(append(settings, filepath.Join(j.DataDir, config.StartFile))); err != nil {
		_ = j.lock.Close()
	}
	return err
}

func (j *Job) save(settings []string) error {
	holder, running := datadir.HolderOf(j.DataDir)
	if !running {
		return errdefs.Conflictf("no daemon is running on %s", j.DataDir)
	}
	saved, err := durable.ReadContents(settings...)
	if err != nil {
		return fmt.Errorf("save the settings: %w", err)
	}
	j.Previous, j.Saved = holder.Version, saved
	if err := saveRunning(holder.PID, j.previousBinary()); err != nil {
		return fmt.Errorf("save the running binary: %w", err)
	}
	return writeState(j.DataDir, jobFile, j)
}

// Cancel restores the files of a job that was not started, and unlocks the host.
func (j *Job) Cancel() error { return errors.Join(j.restore(), j.lock.Close()) }

// restore puts the saved binary and settings back. The binary goes last, because only the new one resumes the job.
func (j *Job) restore() error {
	defer j.forget()
	return errors.Join(j.Saved.Restore(), durable.Move(j.previousBinary(), j.Binary))
}

// Start hands the job and the lock to a supervisor, which runs this process's binary in its own session. After an error, the job is canceled.
func (j *Job) Start() error {
	if err := j.spawn(); err != nil {
		return errors.Join(fmt.Errorf("start the supervisor: %w", err), j.Cancel())
	}
	return j.lock.Close()
}

func (j *Job) spawn() error {
	text, err := json.Marshal(j)
	if err != nil {
		return err
	}
	cmd := exec.Command(selfExe, SupervisorCommand, "--data-dir", j.DataDir) //nolint:gosec,noctx // this binary, which outlives this process
	cmd.Dir, cmd.ExtraFiles, cmd.SysProcAttr = "/", []*os.File{j.lock}, &syscall.SysProcAttr{Setsid: true}
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	_, err = in.Write(text)
	_ = in.Close()                 // the write has succeeded or failed
	go func() { _ = cmd.Wait() }() // reaps a supervisor that exits before this process
	return err
}

// Supervise runs the job that Start has sent to this process, and stores its Result. It ignores the cancellation of ctx.
func Supervise(ctx context.Context, in io.Reader) error {
	var j Job
	if err := json.NewDecoder(in).Decode(&j); err != nil {
		return fmt.Errorf("read the job: %w", err)
	}
	syscall.CloseOnExec(lockFD) // the daemon must not inherit the lock
	result := Result{ID: j.ID}
	if err := j.run(context.WithoutCancel(ctx)); err != nil {
		result.Error = err.Error()
	}
	return writeState(j.DataDir, resultFile, result)
}

func (j *Job) run(ctx context.Context) error {
	if j.Daemon != 0 {
		return j.conclude(ctx, baseline{}, j.awaitDaemon(ctx))
	}
	before := observe(ctx, j.DataDir, j.AddressChanges)
	if j.Staged != "" {
		if err := durable.Move(j.Staged, j.Binary); err != nil {
			return errors.Join(fmt.Errorf("replace the binary: %w", err), j.restore())
		}
	}
	return j.conclude(ctx, before, j.replace(ctx, func(ctx context.Context) error { return checkHealth(ctx, j.DataDir, j.Version, before) }))
}

// conclude ends the job. cause is why the new version is not healthy, or nil.
func (j *Job) conclude(ctx context.Context, before baseline, cause error) error {
	if cause == nil {
		j.forget()
		_ = os.Remove(j.previousBinary()) // otherwise the next job replaces it
		return nil
	}
	err := j.restore()
	if err == nil {
		j.Timeout = max(j.Timeout, DefaultTimeout) // a timeout that was too short must not also fail the rollback
		err = j.rollBack(ctx, before)
	}
	if err != nil {
		return fmt.Errorf("the rollback to %s failed: %w\nversion %s did not become healthy: %w", j.Previous, err, j.Version, cause)
	}
	before.awaitMembers(ctx, j.DataDir)
	return fmt.Errorf("rolled back to %s, because %s did not become healthy: %w", j.Previous, j.Version, cause)
}

// rollBack makes the restored binary run. After a failed reload, its process has never stopped.
func (j *Job) rollBack(ctx context.Context, before baseline) error {
	check := func(ctx context.Context) error { return checkVersion(ctx, j.DataDir, j.Previous) }
	if !j.Reload {
		return j.restart(ctx, check)
	}
	var err error
	if h, running := datadir.HolderOf(j.DataDir); running && h.PID == before.pid {
		within, cancel := context.WithTimeout(ctx, j.Timeout)
		defer cancel()
		err = j.awaitHolder(within, check)
	} else {
		err = j.replace(ctx, check)
	}
	if err != nil && j.Reload {
		return j.restart(ctx, check)
	}
	return err
}
