package gvisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/google/subcommands"
	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/cpuid"
	"gvisor.dev/gvisor/pkg/fd"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/metric"
	"gvisor.dev/gvisor/pkg/ring0"
	"gvisor.dev/gvisor/pkg/sentry/devices/nvproxy/nvconf"
	"gvisor.dev/gvisor/pkg/sentry/hostmm"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/platform"
	runscboot "gvisor.dev/gvisor/runsc/boot"
	"gvisor.dev/gvisor/runsc/cmd/sandboxsetup"
	"gvisor.dev/gvisor/runsc/cmd/sentry/sentrycmd"
	"gvisor.dev/gvisor/runsc/config"
	"gvisor.dev/gvisor/runsc/flag"
	"gvisor.dev/gvisor/runsc/specutils"
	"gvisor.dev/gvisor/runsc/starttime"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/dircache"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/tuning"
)

// bootCommand replaces gVisor's boot command, which creates the guest kernel and runs the guest.
//
// It drops privileges in place. gVisor re-executes itself for that and starts a helper to unmount /proc, and each would take a third of the
// start time. It can also wait for an assignment, see prestart.go.
type bootCommand struct {
	sentrycmd.Boot     // provides the name and the flags
	assignSock     int // socket for the assignment; -1 unless prestarted
	cmdline        cmdline
	garbage        tuning.Collector
	first          *tuning.FirstProcess
	directories    *dircache.Directories
}

// exitFailed is the exit code of a sentry that has failed itself. gVisor uses the same code.
const exitFailed = 128

// Execute implements subcommands.Command.
func (b *bootCommand) Execute(_ context.Context, f *flag.FlagSet, args ...any) subcommands.ExitStatus {
	conf := args[0].(*config.Config)                                   //nolint:errcheck // as gVisor passes it to its commands
	if err := b.run(conf, f, args[1].(*unix.WaitStatus)); err != nil { //nolint:errcheck // as above
		fmt.Fprintln(os.Stderr, "sentry:", err)
		return exitFailed
	}
	return subcommands.ExitSuccess
}

func (b *bootCommand) run(conf *config.Config, f *flag.FlagSet, exit *unix.WaitStatus) error {
	if size := os.Getpagesize(); size != hostarch.PageSize {
		return fmt.Errorf("the host's kernel has %d KiB pages: boot one with %d KiB pages", size>>10, hostarch.PageSize>>10)
	}
	debug.SetTraceback(conf.Traceback)
	cpuid.Initialize()
	ring0.InitDefault()
	args, err := bootArgs(conf, f)
	if err != nil {
		return err
	}
	if err := private.SetUpChroot(args.Spec, conf, args.StartupTimer); err != nil {
		return fmt.Errorf("set up chroot: %w", err)
	}
	if err := sandboxsetup.ApplyCapsAllThreads(&specs.LinuxCapabilities{}, args.StartupTimer); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}
	l, err := runscboot.New(*args)
	if err != nil {
		return fmt.Errorf("create the guest kernel: %w", err)
	}
	defer l.Destroy()
	if err := metric.Initialize(); err != nil {
		return fmt.Errorf("register metrics: %w", err)
	}
	if err := checkNoOpenDirs(); err != nil {
		return err
	}
	l.PreSeccompCallback = assertNoProc
	restore := &mapped.Restore{}
	controlServer(l).Register(restore)
	onRestore(func(p platform.Platform) { mapped.Prefetch(restore, p, restoredMemory(l)) })
	if err := b.awaitStart(l, args, number(f, "start-sync-fd")); err != nil {
		return err
	}
	if err := b.prepareGuest(l, args.Spec, restore); err != nil {
		*private.ManagerStartResult.Of(managerOf(l)) <- err
		time.Sleep(endWait) //nolint:forbidigo // lets the daemon receive the response before the process exits
		return err
	}
	if err := l.Run(); err != nil {
		return fmt.Errorf("run the guest: %w", err)
	}
	*exit = unix.WaitStatus(l.WaitExit())
	return nil
}

// prepareGuest completes a kernel that is created or loaded, before any task runs.
func (b *bootCommand) prepareGuest(l *runscboot.Loader, spec *specs.Spec, restore *mapped.Restore) error {
	memory, err := mapped.Begin(kernelOf(l), managerOf(l), restore)
	if err != nil {
		return err
	}
	controlServer(l).Register(memory)
	watching.disk.Booting = kernelOf(l).GlobalInit() == nil
	compat.Restored(kernelOf(l))
	tuning.CalibrateSoon(kernelOf(l).Timekeeper())
	controlServer(l).Register(b.first)
	b.directories.Kernel = kernelOf(l)
	controlServer(l).Register(b.directories)
	controlServer(l).Register(&watching.heap)
	controlServer(l).Register(&Pauses{kernelOf(l)})
	controlServer(l).Register(mounts.NewGuest(func() *kernel.Kernel { return kernelOf(l) }, *private.LoaderContainerName.Of(l)))
	shared := map[string]bool{}
	for _, hint := range (*private.LoaderMountHints.Of(l)).Mounts {
		shared[hint.Mount.Source] = hint.Share.String() == sharedMount
	}
	if spec.Annotations[loadOnlyAnnotation] != "" {
		kernelOf(l).Pause() // never undone
		return nil
	}
	return mounts.Begin(kernelOf(l), shared)
}

// awaitStart reports that the sentry is ready and waits for the start signal. A prestarted sentry receives its assignment in between.
func (b *bootCommand) awaitStart(l *runscboot.Loader, args *runscboot.Args, ready int) error {
	parked := b.assignSock >= 0
	if parked {
		if err := tuning.Ahead(kernelOf(l).Platform); err != nil {
			return err
		}
		if err := warmUpDecoder(); err != nil {
			return err
		}
	}
	if err := signalReady(ready); err != nil {
		return err
	}
	if parked {
		p := placeholder{spec: args.Spec, image: args.GoferFDs[0], disk: args.GoferFilestoreFDs[0]}
		o, err := p.await(b.assignSock, l)
		if err != nil {
			return err
		}
		b.garbage.PutOff() // the first delay may have expired
		b.cmdline.rename(args.ID, o.ID)
		if o.FewPages {
			defer tuning.HoldProcessors()()
		}
		if err := confirm(b.assignSock); err != nil {
			return err
		}
	}
	l.WaitForStartSignal()
	return nil
}

// bootArgs builds the arguments of gVisor's loader from the flags.
func bootArgs(conf *config.Config, f *flag.FlagSet) (*runscboot.Args, error) {
	file := os.NewFile(uintptr(number(f, "spec-fd")), "spec")
	spec, err := specutils.ReadSpecFromFile(f.Lookup("bundle").Value.String(), file, conf)
	if err != nil {
		return nil, fmt.Errorf("read spec: %w", err)
	}
	if err := file.Close(); err != nil {
		return nil, fmt.Errorf("close spec: %w", err)
	}
	a := &runscboot.Args{
		ID: f.Arg(0), Spec: spec, Conf: conf, ControllerFD: number(f, "controller-fd"), StdioFDs: descriptors(f, "stdio-fds").GetArray(),
		GoferFDs: descriptors(f, "io-fds").GetArray(), GoferFilestoreFDs: descriptors(f, "gofer-filestore-fds").GetArray(),
		GoferMountConfs: f.Lookup("gofer-mount-confs").Value.(*specutils.GoferMountConfFlags).GetArray(), //nolint:errcheck // its type
		FSRestoreFDs:    descriptors(f, "fs-restore-fds").GetFDs(), FSRestoreCheckpointGofer: f.Lookup("fs-restore-checkpoint-gofer").Value.String() == "true",
		NumCPU: number(f, "cpu-num"), CPUQuota: -1, TotalMem: uint64(number(f, "total-memory")), TotalHostMem: uint64(number(f, "total-host-memory")), //nolint:gosec // not negative
		NvidiaHostSettings: &nvconf.HostSettings{}, StartupTimer: starttime.Timer("boot"),
		Device: fd.New(number(f, "device-fd")),
		// Unused descriptors must be -1, because 0 is valid.
		PinRingFD: -1, DevGoferFD: -1, ExecFD: -1, PodInitConfigFD: -1, RootfsUpperTarFD: -1,
	}
	if len(a.GoferFDs) != len(a.GoferMountConfs) || len(a.GoferFilestoreFDs) != 1 {
		return nil, fmt.Errorf("got %d files for %d mounts, and %d disks: expected one file per mount and one disk", len(a.GoferFDs), len(a.GoferMountConfs), len(a.GoferFilestoreFDs))
	}
	// These files are missing on some hosts.
	product, _ := os.ReadFile("/sys/devices/virtual/dmi/id/product_name")
	a.ProductName = strings.TrimSpace(string(product))
	a.HostTHP.ShmemEnabled, _ = hostmm.ReadTransparentHugepageEnum("shmem_enabled")
	a.HostTHP.Defrag, _ = hostmm.ReadTransparentHugepageEnum("defrag")
	return a, nil
}

func number(f *flag.FlagSet, name string) int {
	n, err := strconv.Atoi(f.Lookup(name).Value.String())
	if err != nil {
		return -1 // unreachable: the flag is an integer
	}
	return n
}

func descriptors(f *flag.FlagSet, name string) *sandboxsetup.IntFlags {
	return f.Lookup(name).Value.(*sandboxsetup.IntFlags) //nolint:errcheck // its type
}

// checkNoOpenDirs returns an error if the process has a directory open, because a guest might escape through it.
func checkNoOpenDirs() error {
	const dir = "/proc/self/fd"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list open files: %w", err)
	}
	for _, e := range entries {
		st, err := os.Stat(filepath.Join(dir, e.Name()))
		if err == nil && st.IsDir() {
			return fmt.Errorf("file %s is a directory", e.Name())
		}
	}
	return nil
}

// signalReady signals readiness, which makes runsc.New return in the launcher.
func signalReady(number int) error {
	f := os.NewFile(uintptr(number), "start-sync")
	_, err := f.Write([]byte{0})
	return errors.Join(err, f.Close())
}

// assertNoProc exits if /proc is still mounted. The launcher unmounts it as soon as the sentry is ready, see unmountProc.
func assertNoProc() {
	if err := unix.Access("/proc/self", unix.F_OK); !errors.Is(err, unix.ENOENT) {
		fmt.Fprintln(os.Stderr, "sentry: /proc is still mounted")
		unix.Exit(exitFailed)
	}
}
