// Package sentrymain is the entry point of the sentry binary. It runs the launcher, which starts sentries, and boots gVisor's kernel in each.
//
// The launcher and its sentries are always one binary. Only the messages of package sentryproto pass between releases.
package sentrymain

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/log"

	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/dircache"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/filedata"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/fileserver"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/jobs"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/memwatch"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/nested"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/platformfilter"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/pty"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/rlimit"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/tuning"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// Maybe runs a sentry, launcher, file server, base copier, mount server, lock holder or CPU guard and exits, if this process was
// started as one. Otherwise it returns immediately.
func Maybe() {
	cgroup.MaybeGuard()
	fileserver.Maybe()
	bases.Maybe(fileserver.Confine)
	maybeRunLauncher()
	mounts.Maybe(joinSoon)
	if os.Args[0] != sentryproto.SentryName || len(os.Args) != sentryArguments {
		return
	}
	memwatch.AvoidHugeHeap()
	exit, err := runSentry()
	switch {
	case err != nil:
		fmt.Fprintln(os.Stderr, "sentry:", err)
		unix.Exit(exitFailed)
	case exit.Signaled():
		unix.Exit(exitFailed + int(exit.Signal()))
	}
	unix.Exit(exit.ExitStatus())
}

func runSentry() (unix.WaitStatus, error) {
	b := &booter{cmdline: os.Args}
	if err := b.prepare(); err != nil {
		return 0, err
	}
	b.garbage.PutOff()
	log.SetTarget(&log.MultiEmitter{}) // standard error is for panics
	_ = time.Local.String()            // loads the time zone before seccomp forbids that
	if err := platformfilter.Install(); err != nil {
		return 0, err
	}
	reuseKVM()
	disablePointerAuth()
	patchLate()
	b.watch = memwatch.Install(b.size, b.Numbered)
	compat.Install()
	jobs.Install()
	pty.Install()
	mapped.Install()
	packed.Install()
	filedata.Install()
	rlimit.Install() // after mapped.Install, which must not see a rejected mprotect
	mounts.Install()
	compat.InstallFiles() // after mounts.Install, which replaces open
	nested.Install()
	b.watch.GuardMetadata() // likewise
	b.watch.Disk.Install()
	b.directories = dircache.Install(memwatch.IsDisk)
	b.first = tuning.Install()
	return b.run()
}

// prepare reads the sentry's arguments and joins its cgroup.
func (b *booter) prepare() error {
	if err := json.Unmarshal([]byte(os.Args[2]), &b.sentryArgs); err != nil {
		return fmt.Errorf("parse arguments: %w", err)
	}
	if err := closefds.UpTo(b.Ready); err != nil {
		return err
	}
	for number, fd := range b.Numbered {
		if number >= sentryproto.JoinFile && number < sentryproto.MemoryFile {
			if err := errors.Join(cgroup.Join(fd), unix.Close(fd)); err != nil {
				return err
			}
		}
	}
	size := os.NewFile(uintptr(b.Numbered[sentryproto.BootFile]), "boot") //nolint:gosec // a descriptor
	if err := errors.Join(json.NewDecoder(size).Decode(&b.size), size.Close()); err != nil {
		return fmt.Errorf("read boot parameters: %w", err)
	}
	return nil
}

// joinWait is longer than a guest's start, but short enough that little usage is charged to the wrong cgroup.
const joinWait = 100 * time.Millisecond

// joinSoon joins a cgroup after joinWait and closes fd. The delay keeps the join off the path of a start. On v2 a join blocks all forks on
// the host for 10 ms, and on v1 it stops every thread of the process.
func joinSoon(fd int) {
	time.AfterFunc(joinWait, func() {
		if err := cgroup.Join(fd); err != nil {
			unix.Exit(1)
		}
		_ = unix.Close(fd) // no longer needed
	})
}
