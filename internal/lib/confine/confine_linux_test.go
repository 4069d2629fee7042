package confine

import (
	"errors"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

func TestFilter(t *testing.T) {
	socket := func(family int) func() error {
		return func() error {
			fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			return unix.Close(fd)
		}
	}
	clone := func(flags uintptr) func() error { // CLONE_SIGHAND without CLONE_VM is invalid, so nothing is created
		return func() error {
			_, _, errno := unix.RawSyscall(unix.SYS_CLONE, flags|unix.CLONE_SIGHAND, 0, 0)
			return errno
		}
	}
	stat := func() error { return unix.Stat("/", &unix.Stat_t{}) }
	inet := Runtime().AllowWith(unix.SYS_SOCKET, 0, unix.AF_INET6, unix.AF_INET)
	for name, tt := range map[string]struct {
		filter Filter
		call   func() error
		want   error
	}{
		"a path":                  {Runtime(), stat, unix.ENOSYS},
		"a thread":                {Runtime(), clone(unix.CLONE_THREAD), unix.EINVAL},
		"a process":               {Runtime(), clone(0), unix.ENOSYS},
		"a listed argument":       {inet, socket(unix.AF_INET), nil},
		"another argument":        {inet, socket(unix.AF_UNIX), unix.ENOSYS},
		"a tool's path":           {FileTool(), stat, nil},
		"a tool's process":        {FileTool(), clone(0), unix.EINVAL},
		"a tool's user namespace": {FileTool(), clone(unix.CLONE_NEWUSER), unix.ENOSYS},
		"a tool's socket":         {FileTool(), socket(unix.AF_INET), unix.ENOSYS},
	} {
		result := make(chan error)
		go func() {
			runtime.LockOSThread() // the thread ends with the goroutine
			if err := tt.filter.InstallOnThread(); err != nil {
				t.Error(err)
			}
			result <- tt.call()
		}()
		if err := <-result; !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}
