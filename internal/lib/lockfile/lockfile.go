// Package lockfile takes exclusive flock(2) locks on files. The kernel releases a lock when the last descriptor of the open file is
// closed, also if the process crashes.
package lockfile

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// ErrLocked means that another open file holds the lock.
var ErrLocked = errors.New("locked by another process")

const pollInterval = 20 * time.Millisecond

// Try locks f, or returns [ErrLocked].
func Try(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return os.NewSyscallError("flock", err)
}

// Wait locks f. It returns [ErrLocked] if ctx is done first. onWait, if not nil, is called once if the lock is not free at the start.
func Wait(ctx context.Context, f *os.File, onWait func()) error {
	err := Try(f)
	if errors.Is(err, ErrLocked) && onWait != nil {
		onWait()
	}
	for errors.Is(err, ErrLocked) {
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pollInterval):
			err = Try(f)
		}
	}
	return err
}

// Release unlocks and closes f. After a close alone, a child that was just forked would hold the lock until it calls exec.
func Release(f *os.File) error {
	return errors.Join(os.NewSyscallError("flock", unix.Flock(int(f.Fd()), unix.LOCK_UN)), f.Close())
}
