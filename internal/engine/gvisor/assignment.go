package gvisor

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
	"gvisor.dev/gvisor/runsc/specutils"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/ipc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// assignmentFile is the --pass-fd number of the socket on which a prestarted sentry receives its assignment.
const assignmentFile = memoryFile + memoryFiles

// assignment gives a guest to a prestarted sentry. The message's files are the image, the guest's disk and one socket per mount.
type assignment struct {
	ID   string      `json:"id"`
	Spec *specs.Spec `json:"spec"`
	// Mounts are the root, with the guest's disk limit, followed by the host directories.
	Mounts []specutils.GoferMountConf `json:"mounts"`
	// MemoryBytes and GroupBytes are as in boot.
	MemoryBytes int64 `json:"memory_bytes"`
	GroupBytes  int64 `json:"group_bytes"`
	// FewPages means that the guest is restored from a checkpoint directory with at most fewPages bytes of memory and disk.
	FewPages bool `json:"few_pages"`
}

const fewPages = 32 << 20

// warmUpDecoder warms up the JSON decoder's type cache for the messages of a start. Filling it takes longer than decoding them.
func warmUpDecoder() error {
	var errs []error
	for _, v := range []any{&assignment{}, &runscboot.CreateLinksAndRoutesArgs{}, &runscboot.RestoreOpts{}} {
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
func (p *placeholder) await(sock int, l *runscboot.Loader) (*assignment, error) {
	var o assignment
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
func (p *placeholder) apply(l *runscboot.Loader, o *assignment) (err error) {
	sentryusage.MinimumTotalMemoryBytes, sentryusage.MaximumTotalMemoryBytes = uint64(o.MemoryBytes), uint64(o.MemoryBytes) //nolint:gosec // not negative
	tmpfs.SetTotalHostMem(sentryusage.MaximumTotalMemoryBytes)
	watching.resize(o.MemoryBytes, o.GroupBytes)
	*p.spec = *o.Spec
	first := private.LoaderFirstProcess.Of(l)
	first.Argv, first.Envv = o.Spec.Process.Args, o.Spec.Process.Env
	first.UTSNamespace.RestoreSpecValues(o.Spec.Hostname, o.Spec.Domainname)
	*private.LoaderMountConfs.Of(l) = o.Mounts
	*private.LoaderMountHints.Of(l), err = runscboot.NewPodMountHints(o.Spec)
	return err
}
