package vmm

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Accel is QEMU's accelerator.
type Accel string

// The accelerators: hardware virtualization, or emulation, which is many times slower.
const (
	AccelKVM Accel = "kvm"
	AccelTCG Accel = "tcg"
)

// Tools describes the host's QEMU installation.
type Tools struct {
	QEMU  string `json:"qemu"`
	Image string `json:"image"`
	qmp.Hardware
	Accel Accel `json:"accel"`
	// WhyTCG is why KVM is not used.
	WhyTCG string `json:"why_tcg,omitempty"`
	// Boot and Kernel are the host's boot ID and kernel release at the time of detection.
	Boot   string `json:"boot"`
	Kernel string `json:"kernel"`
}

const (
	toolsFile = "tools.json"
	// toolTimeout limits a short command, and probeTimeout the KVM test guest.
	toolTimeout  = 30 * time.Second
	probeTimeout = 5 * time.Second
	kvmDevice    = "/dev/kvm"
	// maxOutput limits the captured output of a command.
	maxOutput = 256 << 10
)

// probeDisk boots a test guest that uses the CPU features that kernels need, and then exits.
//
//go:embed probe/boot.bin
var probeDisk []byte

const probeDiskBytes = 1 << 20

// findTools locates QEMU and selects the accelerator. Errors: ErrUnsupported, which names what to install.
func (ms *Manager) findTools(ctx context.Context) (*Tools, error) {
	if runtime.GOARCH != "amd64" {
		return nil, errdefs.Unsupportedf("VMs need an x86-64 host, and this one is %s", runtime.GOARCH)
	}
	t := &Tools{Boot: bootID(), Kernel: kernelRelease()}
	var err error
	if t.QEMU, err = findQEMU(); err == nil {
		t.Image, err = findImageTool()
	}
	if err != nil {
		return nil, fmt.Errorf("VMs: %w, and restart the node", err)
	}
	out, err := ms.queryTool(ctx, t.QEMU, "--version")
	if err != nil {
		return nil, err
	}
	if t.Version, err = checkVersion(t.QEMU, out); err != nil {
		return nil, err
	}
	if known := ms.cachedTools(); known != nil && known.QEMU == t.QEMU && known.Version == t.Version && known.Boot == t.Boot && known.Kernel == t.Kernel && known.stillValid() {
		return known, nil
	}
	t.Accel, t.WhyTCG = ms.chooseAccel(ctx, t)
	if t.Hardware, err = ms.queryHardware(ctx, t.QEMU, t.Accel == AccelKVM); err != nil {
		return nil, errdefs.Unsupportedf("%s cannot run VMs: %v", t.QEMU, err)
	}
	raw, err := json.Marshal(t)
	if err != nil {
		return nil, err
	}
	return t, durable.Write(filepath.Join(ms.cfg.Dir, toolsFile), raw, fileMode)
}

// queryHardware queries QEMU for its machine types and CPU features.
func (ms *Manager) queryHardware(ctx context.Context, qemu string, kvm bool) (qmp.Hardware, error) {
	ctx, cancel := context.WithTimeout(ctx, toolTimeout)
	defer cancel()
	from, to, err := os.Pipe()
	if err != nil {
		return qmp.Hardware{}, err
	}
	defer func() { _, _ = from.Close(), to.Close() }() // not sooner: at the end of its input, QEMU may drop pending requests
	args, requests := qmp.HardwareQuery(kvm)
	if _, err := to.WriteString(requests); err != nil {
		return qmp.Hardware{}, err
	}
	spec := ms.jail(qemu, args...)
	spec.Input = from
	if kvm {
		spec.Devices = []string{kvmDevice}
	}
	out, err := runTool(ctx, spec)
	if err != nil {
		return qmp.Hardware{}, err
	}
	return qmp.ParseHardware(out, kvm)
}

// major returns the first number of QEMU's version.
func (t *Tools) major() int {
	first, _, _ := strings.Cut(t.Version, ".")
	n, _ := strconv.Atoi(first) // 0 if it is not a number
	return n
}

// stillValid reports whether the cached KVM result is still plausible.
func (t *Tools) stillValid() bool {
	_, err := os.Stat(kvmDevice)
	return (t.WhyTCG == noKVM) == (err != nil)
}

func (ms *Manager) cachedTools() *Tools {
	raw, err := os.ReadFile(filepath.Join(ms.cfg.Dir, toolsFile))
	t := &Tools{}
	if err != nil || json.Unmarshal(raw, t) != nil || len(t.MachineTypes) == 0 { // version 0.2 did not record the hardware
		return nil
	}
	return t
}

// noKVM is stored in tools.json and compared later, so its text must not change.
const noKVM = "there is no " + kvmDevice

// chooseAccel runs a test guest under KVM, because guests can hang even if the device opens and the kernel reports no problem.
func (ms *Manager) chooseAccel(ctx context.Context, t *Tools) (accel Accel, whyTCG string) {
	if _, err := os.Stat(kvmDevice); err != nil {
		return AccelTCG, noKVM
	}
	if _, err := os.Stat("/sys/module/kvm_pvm"); err == nil {
		return AccelTCG, "KVM on this host runs only kernels built for it (kvm_pvm)"
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := ms.probe(ctx, t.QEMU, AccelKVM); err != nil {
		return AccelTCG, fmt.Sprintf("the test guest did not run under KVM: %.200v", err)
	}
	return AccelKVM, ""
}

// probe runs the test guest. Its error describes how the guest failed.
func (ms *Manager) probe(ctx context.Context, qemu string, accel Accel) error {
	dir, err := os.MkdirTemp(ms.cfg.Dir, ".probe-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // otherwise the next start deletes it
	disk := filepath.Join(dir, "disk")
	if err := os.WriteFile(disk, append(bytes.Clone(probeDisk), make([]byte, probeDiskBytes-len(probeDisk))...), 0o444); err != nil { //nolint:gosec // no secret
		return err
	}
	spec := ms.jail(qemu, "-M", "q35", "-accel", string(accel), "-m", "64", "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-device", "isa-debug-exit,iobase=0x501,iosize=1", "-drive", "file=/disk,format=raw,if=virtio,readonly=on")
	spec.Binds = []jail.Bind{{From: disk, At: "/disk"}}
	if accel == AccelKVM {
		spec.Devices = []string{kvmDevice}
	}
	const done = 0x20<<1 | 1 // QEMU's exit code when the guest signals success
	out, err := runTool(ctx, spec)
	if status, ok := errors.AsType[*exitError](err); ok && status.code == done {
		return nil
	}
	return fmt.Errorf("%w %s", err, out)
}

// queryTool runs an informational command, such as --version.
func (ms *Manager) queryTool(ctx context.Context, program string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, toolTimeout)
	defer cancel()
	return runTool(ctx, ms.jail(program, args...))
}

// jail returns the base jail for QEMU and its tools.
func (ms *Manager) jail(program string, args ...string) *jail.Spec {
	return &jail.Spec{Root: filepath.Join(ms.cfg.Dir, rootDir), Program: program, Args: args}
}

// toolJail returns the jail for a tool that parses untrusted disks.
func (ms *Manager) toolJail(program string, args ...string) *jail.Spec {
	spec := ms.jail(program, args...)
	spec.FileTool = true
	return spec
}

// exitError describes a command that failed.
type exitError struct {
	program, output string
	code            int
}

func (e *exitError) Error() string {
	return fmt.Sprintf("%s exited with status %d: %s", filepath.Base(e.program), e.code, e.output)
}

// runTool runs a command to completion and returns the start of its output.
func runTool(ctx context.Context, s *jail.Spec) ([]byte, error) {
	from, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { _ = from.Close() }() // nothing was written
	s.Output = to
	p, err := jail.Start(s)
	_ = to.Close() // the command has its own copy
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = p.Kill() })() // it may have exited
	out, readErr := io.ReadAll(io.LimitReader(from, maxOutput))
	_, _ = io.Copy(io.Discard, from) // so that it can exit
	state, err := p.Wait()
	switch {
	case err != nil:
		return out, fmt.Errorf("%s: %w", filepath.Base(s.Program), err)
	case ctx.Err() != nil:
		return out, fmt.Errorf("%s: %w", filepath.Base(s.Program), ctx.Err())
	case !state.Success():
		return out, &exitError{program: s.Program, output: firstLine(out), code: state.ExitCode()}
	}
	return out, readErr
}

// firstLine returns the first line of a command's output, truncated for use in a message.
func firstLine(out []byte) string {
	line, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	return strings.ToValidUTF8(line[:min(len(line), 200)], "")
}

func bootID() string {
	raw, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // every kernel has it
	return strings.TrimSpace(string(raw))
}

func kernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // cannot fail with a valid pointer
	return unix.ByteSliceToString(u.Release[:])
}
