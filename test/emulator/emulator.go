// Package emulator runs VMs for tests with QEMU's software emulation, which needs no hardware virtualization.
//
// A VM consists of Debian's kernel, an initramfs with testdata/init and modules, and a disk. The test fills the disk with a list of
// commands or with a whole system. The kernel package is unpacked into the user's cache once.
package emulator

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/engine/qemu/boot"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/test/harness"
)

// Machine is an emulated VM. Its output goes to the files "console" and "results"; see File.
type Machine struct {
	hardware

	// Network is the path of a network namespace that the VM reaches as 10.0.2.15/24, with the gateway 10.0.2.2. Empty means no network.
	Network string
	// Paced gives the VM one CPU and a clock that counts instructions, so that timeouts in the guest do not depend on the host's load.
	Paced bool
	// NoXSAVE turns off XSAVE and AVX. With them, gVisor's nested guest faults under QEMU 7.2 when it restores FPU state.
	NoXSAVE bool
	// PointerAuth gives an arm64 VM a CPU with pointer authentication.
	PointerAuth bool
	// Silence, if set, is how long the guest may write no results before Boot stops it. It detects a hung VM without failing a slow one.
	Silence time.Duration
	// NBD, if set, is the Unix socket of an NBD server that serves the disk. It receives the guest's flushes.
	NBD string
	// Forward, if set, gives a VM without Network the same address, but only one forwarded port, as in 127.0.0.1:8000-:80.
	Forward string
	// PowerOff, when it is closed, kills the VM. Boot then returns ErrPowerOff.
	PowerOff <-chan struct{}

	dir    string
	kernel boot.Kernel
}

// hardware has the settings that depend on the architecture.
type hardware struct {
	arch, qemu string
	// args returns QEMU's arguments for the machine type and for two serial ports. console and results are their names in the guest.
	args             func(console, results string) []string
	console, results string
	modules          []string
}

func hardwareOf(arch string) (hardware, bool) {
	switch arch {
	case "amd64":
		return hardware{
			arch: arch, qemu: "qemu-system-x86_64", console: "ttyS0", results: "/dev/ttyS1",
			args: func(console, results string) []string {
				return []string{"-M", "q35", "-cpu", "max", "-serial", "file:" + console, "-serial", "file:" + results}
			},
		}, true
	case "arm64":
		return hardware{
			arch: arch, qemu: "qemu-system-aarch64", console: "ttyAMA0", results: "/dev/hvc0", modules: []string{"virtio_console"},
			args: func(console, results string) []string {
				return []string{
					"-M", "virt", "-cpu", "neoverse-n1", "-serial", "file:" + console,
					"-chardev", "file,id=results,path=" + results, "-device", "virtio-serial-pci", "-device", "virtconsole,chardev=results",
				}
			},
		}, true
	}
	return hardware{}, false
}

// New prepares a VM with the host's architecture. Its kernel loads the disk drivers and the named modules at boot.
func New(tb testing.TB, modules ...string) *Machine {
	tb.Helper()
	return NewOf(tb, runtime.GOARCH, modules...)
}

// NewOf is like New for the given architecture, which is amd64 or arm64.
func NewOf(tb testing.TB, arch string, modules ...string) *Machine {
	tb.Helper()
	return newMachine(tb, arch, findKernel(tb, arch), modules)
}

func newMachine(tb testing.TB, arch string, kernel boot.Kernel, modules []string) *Machine {
	tb.Helper()
	hw, ok := hardwareOf(arch)
	if !ok {
		tb.Fatalf("architecture %s: expected amd64 or arm64", arch)
	}
	if _, err := exec.LookPath(hw.qemu); err != nil {
		tb.Fatalf("%v: run test/script/install-deps test, or install QEMU", err)
	}
	m := &Machine{hardware: hw, dir: tb.TempDir(), kernel: kernel}
	m.makeStart(tb, slices.Concat([]string{"virtio_pci", "virtio_blk"}, hw.modules, modules))
	return m
}

// File returns the path of one of the VM's files.
func (m *Machine) File(name string) string { return filepath.Join(m.dir, name) }

// Modules returns the directory with all modules of the VM's kernel, in the layout of /lib/modules.
func (m *Machine) Modules() string { return m.kernel.Lib }

// makeStart writes the initramfs.
func (m *Machine) makeStart(tb testing.TB, names []string) {
	tb.Helper()
	Output(tb, harness.Root(), "env", "GOARCH="+m.arch, "go", "build", "-ldflags=-s -w", "-o", m.File("init"), "./test/emulator/testdata/init")
	if err := writeStart(m.kernel, m.File("start.cpio.gz"), m.File("init"), names...); err != nil {
		tb.Fatal(err)
	}
}

// MakeDisk creates the VM's disk from a directory. The size has a unit, as in 6G.
func (m *Machine) MakeDisk(tb testing.TB, root, size string) {
	tb.Helper()
	Output(tb, ".", "mke2fs", "-q", "-F", "-t", "ext4", "-O", "^has_journal", "-E", "root_owner=0:0", "-d", root, m.File("disk"), size)
}

// Boot runs the VM until it powers off. The error wraps context.DeadlineExceeded if the VM exceeds the timeout or Silence.
func (m *Machine) Boot(tb testing.TB, patience time.Duration) error {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), patience)
	defer cancel()
	if m.Silence > 0 {
		var end context.CancelCauseFunc
		ctx, end = context.WithCancelCause(ctx)
		defer end(nil)
		go func() { end(m.listen(ctx)) }()
	}
	ctx, powerOff := context.WithCancelCause(ctx)
	defer powerOff(nil)
	go func() {
		select {
		case <-m.PowerOff:
			powerOff(ErrPowerOff)
		case <-ctx.Done():
		}
	}()
	drive := "file=" + m.File("disk") + ",cache=unsafe,discard=unmap"
	if m.NBD != "" {
		drive = "file=nbd+unix://?socket=" + m.NBD + ",werror=stop,rerror=stop"
	}
	processors, parameters := m.processors()
	args := slices.Concat([]string{m.qemu}, m.args(m.File("console"), m.File("results")), processors, []string{
		"-m", "2048", "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", m.kernel.Image, "-initrd", m.File("start.cpio.gz"),
		"-append", "console=" + m.console + parameters + " quiet panic=-1 mitigations=off results=" + m.results, // init reads the last parameter
		"-drive", drive + ",if=virtio,format=raw",
	})
	if m.Network != "" {
		args = slices.Concat([]string{"nsenter", "--net=" + m.Network}, args, []string{"-netdev", "user,id=net,ipv6=off", "-device", "virtio-net-pci,netdev=net,romfile="})
	} else if m.Forward != "" {
		args = append(args, "-netdev", "user,id=net,ipv6=off,restrict=on,hostfwd=tcp:"+m.Forward, "-device", "virtio-net-pci,netdev=net,romfile=")
	}
	cmd := exec.CommandContext(ctx, args[0], args[1:]...) //nolint:gosec // the emulator
	var says bytes.Buffer
	cmd.Stdout, cmd.Stderr = &says, &says
	begin := time.Now()
	err := cmd.Run()
	tb.Logf("the VM ran for %v", time.Since(begin).Round(time.Millisecond))
	if err == nil {
		return nil
	}
	return fmt.Errorf("VM: %w: %w: %s", cmp.Or(context.Cause(ctx), errStopped), err, says.Bytes())
}

// listen returns when the guest has written no results for Silence, or when ctx is done.
func (m *Machine) listen(ctx context.Context) error {
	for said, heard := int64(0), time.Now(); time.Since(heard) < m.Silence; {
		if !retry.Wait(ctx, time.Second) {
			return ctx.Err()
		}
		if info, err := os.Stat(m.File("results")); err == nil && info.Size() != said {
			said, heard = info.Size(), time.Now()
		}
	}
	return fmt.Errorf("silent for %v: %w", m.Silence, context.DeadlineExceeded)
}

// processors returns QEMU's CPU arguments and the matching kernel parameters.
func (m *Machine) processors() (args []string, parameters string) {
	// Without address randomization, QEMU translates each binary only once. Fast string instructions are disabled because QEMU emulates
	// them a byte at a time.
	args, parameters = []string{"-accel", "tcg,thread=multi,tb-size=512", "-smp", "2"}, " norandmaps init_on_alloc=0"
	if m.Paced {
		args = []string{"-accel", "tcg,tb-size=1024", "-icount", "shift=0"}
	}
	if m.NoXSAVE {
		parameters += " noxsave"
	}
	if m.PointerAuth {
		args = append(args, "-cpu", "max,pauth-impdef=on,sve=off") // the standard algorithm is slow to emulate
	}
	if m.arch == "amd64" {
		return append(args, "-cpu", "max,-erms,-fsrm,-la57,-smap,-pku"), parameters + " clearcpuid=rep_good"
	}
	return args, parameters
}

// ErrPowerOff is the error of a VM that Machine.PowerOff has killed.
var ErrPowerOff = errors.New("the power was cut")

var errStopped = errors.New("QEMU exited unexpectedly")

// MakeDir creates a directory and its parents, and returns its path.
func MakeDir(tb testing.TB, dir string) string {
	tb.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // users in the guest read it
		tb.Fatal(err)
	}
	return dir
}

// Output runs a command in dir and returns its standard output. It fails the test if the command fails.
func Output(tb testing.TB, dir, name string, args ...string) string {
	tb.Helper()
	cmd := exec.CommandContext(tb.Context(), name, args...) //nolint:gosec // the test's own command
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "LC_ALL=C")
	var says strings.Builder
	cmd.Stderr = &says
	out, err := cmd.Output()
	if err != nil {
		tb.Fatalf("%s %s: %v: %s%s", name, strings.Join(args, " "), err, out, says.String())
	}
	return string(out)
}
