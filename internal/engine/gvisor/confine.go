package gvisor

import (
	"errors"
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/runsc/config"
	runsc "gvisor.dev/gvisor/runsc/sandbox"

	"github.com/cloister-dev/cloister/internal/lib/confine"
)

// confineHelper confines a file server or a base copier. Its files are already open.
func confineHelper() error {
	if err := confine.Enter(confine.CheckpointUser, ""); err != nil {
		return err
	}
	return confine.Runtime().
		Allow(unix.SYS_RECVMSG, unix.SYS_SENDMSG, unix.SYS_SHUTDOWN, unix.SYS_GETSOCKOPT, unix.SYS_MEMFD_CREATE, unix.SYS_FTRUNCATE, unix.SYS_SYNC_FILE_RANGE).
		AllowWith(unix.SYS_IOCTL, 1, unix.FICLONERANGE).
		Install()
}

// startSentry starts a sentry as confine.SentryUser. gVisor uses the host's user nobody, except in its rootless mode, where it takes the
// real IDs of the calling thread. The thread's effective IDs stay those of root, so nothing else changes.
func startSentry(conf *config.Config, args *runsc.Args) (s *runsc.Sandbox, err error) {
	runtime.LockOSThread()
	conf.Rootless = true
	if err = setRealIDs(confine.SentryUser); err == nil {
		s, err = runsc.New(conf, args)
	}
	if resetErr := setRealIDs(0); resetErr != nil {
		return nil, errors.Join(err, resetErr) // the thread ends with the goroutine
	}
	runtime.UnlockOSThread()
	return s, err
}

// setRealIDs changes the real user and group of the calling thread only.
func setRealIDs(id uintptr) error {
	const unchanged = ^uintptr(0)
	for _, call := range []uintptr{unix.SYS_SETRESGID, unix.SYS_SETRESUID} {
		if _, _, errno := unix.RawSyscall(call, id, unchanged, unchanged); errno != 0 {
			return fmt.Errorf("switch to user %d: %w", id, errno)
		}
	}
	return nil
}
