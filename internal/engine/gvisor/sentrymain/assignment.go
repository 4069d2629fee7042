package sentrymain

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unsafe"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/fd"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	sentryusage "gvisor.dev/gvisor/pkg/sentry/usage"
	runscboot "gvisor.dev/gvisor/runsc/boot"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/ipc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// warmUpDecoder warms up the JSON decoder's type cache for the messages of a start. Filling it takes longer than decoding them.
func warmUpDecoder() error {
	var errs []error
	for _, v := range []any{&sentryproto.Assignment{}, &sentryapi.CreateLinksAndRoutesArgs{}, &sentryapi.RestoreOpts{}} {
		errs = append(errs, json.Unmarshal([]byte("{}"), v))
	}
	return errors.Join(errs...)
}

// cmdline is the process's arguments, backed by the memory that /proc/PID/cmdline shows.
type cmdline []string

// rename replaces the sentry's ID in its command line with the guest's. It does nothing if the lengths differ.
func (t cmdline) rename(from, to string) {
	for _, a := range t {
		if len(from) == len(to) {
			copy(unsafe.Slice(unsafe.StringData(a), len(a)), strings.ReplaceAll(a, from, to)) //nolint:gosec // the process may overwrite its own arguments
		}
	}
}

// placeholder is the configuration of a prestarted sentry that its assignment replaces.
type placeholder struct {
	spec        *specs.Spec
	image, disk int
}

// await waits for the assignment and applies it. It exits the process if the daemon has disconnected.
func (p *placeholder) await(sock int, l *runscboot.Loader) (*sentryproto.Assignment, error) {
	var o sentryproto.Assignment
	got, err := ipc.Await(sock, &o)
	if errors.Is(err, io.EOF) {
		unix.Exit(0)
	}
	if err != nil {
		return nil, fmt.Errorf("read assignment: %w", err)
	}
	defer closefds.All(got) // duplicated below
	if len(got) != 1+len(o.Mounts) {
		return nil, fmt.Errorf("assignment has %d files for %d mounts and a disk", len(got), len(o.Mounts))
	}
	for i, to := range []int{p.image, p.disk} {
		if err := unix.Dup3(int(got[i].Fd()), to, unix.O_CLOEXEC); err != nil {
			return nil, fmt.Errorf("duplicate file %d: %w", i, err)
		}
	}
	for _, f := range got[2:] {
		to, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("duplicate the socket of a mount: %w", err)
		}
		files := private.LoaderMountFiles.Of(l)
		*files = append(*files, fd.New(to))
	}
	return &o, p.apply(l, &o)
}

// confirm acknowledges the assignment, which allows the daemon to start the guest.
func confirm(sock int) error {
	if _, err := unix.Write(sock, []byte{0}); err != nil {
		return fmt.Errorf("confirm assignment: %w", err)
	}
	return unix.Close(sock)
}

// apply replaces the placeholder configuration with the assignment. The loader shares the spec, and its derived fields are updated.
func (p *placeholder) apply(l *runscboot.Loader, o *sentryproto.Assignment) (err error) {
	sentryusage.MinimumTotalMemoryBytes, sentryusage.MaximumTotalMemoryBytes = uint64(o.MemoryBytes), uint64(o.MemoryBytes) //nolint:gosec // not negative
	tmpfs.SetTotalHostMem(sentryusage.MaximumTotalMemoryBytes)
	*p.spec = *o.Spec
	first := private.LoaderFirstProcess.Of(l)
	first.Argv, first.Envv = o.Spec.Process.Args, o.Spec.Process.Env
	first.UTSNamespace.RestoreSpecValues(o.Spec.Hostname, o.Spec.Domainname)
	*private.LoaderMountConfs.Of(l) = o.Mounts
	*private.LoaderMountHints.Of(l), err = sentryapi.NewPodMountHints(o.Spec)
	return err
}
