package vmm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

const (
	// qmpTimeout limits a QMP command.
	qmpTimeout = 20 * time.Second
	// overhead is the memory that QEMU may use in addition to the VM's.
	overhead = 320 << 20
	// A disk's file exceeds the disk's size by its tables, which are far less than a sixteenth of it.
	tablesPart, tablesMinBytes = 16, 64 << 20
)

// qemuProcess is a running QEMU process.
type qemuProcess struct {
	client  *qmp.Client
	console *console
	// stateChanged signals that its state may have changed.
	stateChanged chan struct{}
	// exitReason is the reason for an expected exit. lastError is the last error that QEMU reported.
	exitReason atomic.Pointer[string]
	lastError  atomic.Pointer[string]
	// process is nil if an earlier daemon started it. output has the tail of its output.
	process *os.Process
	output  *tail
	// done is closed once the process has exited and been reaped.
	done chan struct{}
	// deadlineChanged signals that the shutdown deadline has changed.
	deadlineChanged chan struct{}
	// pidfd refers to the process even after its PID is reused.
	pidfd          int
	disconnectOnce sync.Once
	// opened are the guest ports that have a forward.
	opened sync.Map
	agent  agentHealth
	boot   bootProgress
	usage  usageHistory
	// viewers counts the VNC clients so far.
	viewers atomic.Int64
}

// Reasons for a stopped VM.
//
//nolint:gochecknoglobals // constants that need an address
var (
	offByGuest   = "the guest turned it off"
	offRequested = "it was turned off"
	offForced    = "it was turned off by force: the guest did not shut down in time"
	offImmediate = "it was turned off by force, as requested"
	offRemoved   = "it was removed"
	offMoved     = movingReason
)

func groupSize(vm *types.VM) types.Resources {
	size := running(vm)
	size.MemoryBytes += overhead
	return size
}

// start starts QEMU. The caller holds opLock, and QEMU is not running.
func (m *instance) start(ctx context.Context) error {
	if _, err := m.Tools(); err != nil {
		return err
	}
	return m.turnOn(ctx)
}

// turnOn starts QEMU. A VM that has arrived with its memory stays paused until Settle. The caller holds opLock.
func (m *instance) turnOn(ctx context.Context) error {
	if err := m.checkNotInterrupted(); err != nil {
		return err
	}
	if m.tools.Accel != AccelKVM && m.cfg.MayEmulate != nil {
		if err := m.cfg.MayEmulate(); err != nil {
			return err
		}
	}
	rec, _ := m.current()
	board, cpu, err := m.tools.chooseHardware(&rec, m.restoresMemory())
	if err != nil {
		return fmt.Errorf("start VM %s: %w", rec.Name, err)
	}
	if err := m.claimRunning(ctx, &rec.VM); err != nil {
		return err
	}
	at, err := m.cfg.Networks.Acquire(ctx, types.SandboxID(m.id), rec.policy())
	token := ""
	if err == nil {
		token, err = m.writeIdentity()
	}
	if err == nil {
		err = m.update(func(r *record) {
			r.Started, r.Boot, r.Network, r.Ending, r.AgentToken, r.Addresses = true, bootID(), &at, nil, token, nil
			r.MachineType, r.CPU, r.SnapshotLimit, r.Interrupted = board, cpu, len(r.Snapshots)+maxLiveSnapshots, false
		})
	}
	var r *qemuProcess
	if err == nil {
		now, _ := m.current()
		r, err = m.launch(ctx, &now, &at)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("start VM %s: %w", rec.Name, err), m.clear(context.WithoutCancel(ctx), rec.Status))
	}
	m.begin(r)
	if !rec.Moving {
		_ = m.update(func(r *record) { r.Status = status(types.VMRunning, "started on request") }) // it runs even if the write fails, and the next process queries QEMU
	}
	return nil
}

// launch starts the process, applies its limits, and only then starts the guest.
func (m *instance) launch(ctx context.Context, rec *record, at *guestnet.Attachment) (*qemuProcess, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	endPriority := m.prioritize(engine.GuestStopped)
	defer endPriority()
	m.assignCPU(&rec.VM)
	from, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	output := &tail{}
	process, err := m.spawn(rec, at, to)
	_ = to.Close() // QEMU has its own copy
	if err != nil {
		_ = from.Close() // there is no writer
		return nil, err
	}
	silent := make(chan struct{})
	go func() {
		defer close(silent)
		output.read(from) // until QEMU exits
		cancel()          // QEMU will not respond
	}()
	limited := make(chan error, 1) // moving to a cgroup is slow, so overlap it with QEMU's startup
	go func() { limited <- m.cfg.Cgroups.Put(string(m.id), process.Pid, groupSize(&rec.VM)) }()
	r, err := m.attach(ctx, qmpTimeout)
	if unlimited := <-limited; err == nil {
		r.process, r.output, err = process, output, unlimited
	}
	if err == nil && m.restoresMemory() {
		err = m.loadMemory(ctx, r)
	}
	if err == nil && !rec.Moving {
		endPriority()
		err = m.startCPUs(ctx, r)
	}
	if err == nil {
		return r, nil
	}
	_ = process.Kill() // it may have exited
	_, _ = process.Wait()
	<-silent
	if r != nil {
		r.disconnect()
	}
	if text := output.String(); text != "" {
		err = errdefs.Unavailablef("%v; QEMU output: %s", err, text) // for example, the host cannot allocate the memory
	}
	return nil, err
}

func (m *instance) startCPUs(ctx context.Context, r *qemuProcess) error {
	defer m.prioritize(engine.GuestRunning)()
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return r.client.Do(ctx, "cont", nil, nil)
}

// assignCPU describes the VM to the CPU scheduler.
func (m *instance) assignCPU(vm *types.VM) {
	m.cfg.Cgroups.Assign(types.SandboxID(m.id), engine.Tenant{Project: vm.Project.String(), MilliCPU: groupSize(vm).MilliCPU})
}

// prioritize lets an operation proceed beside busy guests, until end is called.
func (m *instance) prioritize(phase engine.Phase) (end func()) {
	return m.cfg.Cgroups.Prioritize(types.SandboxID(m.id), phase)
}

// spawn starts the process and passes it the sockets to listen on.
func (m *instance) spawn(rec *record, at *guestnet.Attachment, output *os.File) (*os.Process, error) {
	cpu, err := m.tools.CPUArgument(rec.CPU)
	if err != nil {
		return nil, errdefs.Unsupportedf("%v; stop the VM before you move it", err)
	}
	var sockets []*os.File
	defer func() {
		for _, f := range sockets {
			_ = f.Close() // QEMU has its own copy
		}
	}()
	for _, name := range []string{qmpSocket, ttySocket} {
		f, err := bindSocket(m.dir, name)
		if err != nil {
			return nil, err
		}
		sockets = append(sockets, f)
	}
	if rec.inNetwork() {
		tap, err := m.openTap(at)
		if err != nil {
			return nil, err
		}
		sockets = append(sockets, tap)
	}
	spec := m.jail(m.tools.QEMU, arguments(m.tools, rec, cpu, m.diskInJail())...)
	if m.restoresMemory() {
		spec.Args = append(spec.Args, "-incoming", "defer")
	}
	if rec.Hardware.TPM {
		tpm, err := m.startTPM(rec)
		if err != nil {
			return nil, err
		}
		spec.Args = append(spec.Args, tpmArguments(3+len(sockets))...)
		sockets = append(sockets, tpm)
	}
	held := rec.DiskBytes * int64(1+rec.SnapshotLimit)
	spec.MaxFileBytes = held + held/tablesPart + tablesMinBytes
	spec.Binds, spec.Output, spec.Files, spec.NetNS, spec.Resolvers = m.binds(rec), output, sockets, at.NetNS, m.resolvers()
	spec.Ping = !rec.inNetwork() // QEMU's user network forwards the guest's pings through echo sockets
	if m.tools.Accel == AccelKVM {
		spec.Devices = []string{kvmDevice}
	}
	return jail.Start(spec)
}

// shortSocketPath returns a path to a socket that fits the kernel's length limit, however long its directory's path is. It is valid until the file
// is closed.
func shortSocketPath(dir, name string) (path string, d *os.File, err error) {
	if d, err = os.Open(dir); err != nil { //nolint:gosec // the VM's directory
		return "", nil, err
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), name), d, nil
}

// bindSocket creates a socket for QEMU to listen on. QEMU calls listen itself, so that clients get its PID from the peer credentials.
func bindSocket(dir, name string) (*os.File, error) {
	if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	path, d, err := shortSocketPath(dir, name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = d.Close() }() // nothing was written
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("create socket %s: %w", name, err)
	}
	f := os.NewFile(uintptr(fd), name)
	if err := unix.Bind(fd, &unix.SockaddrUnix{Name: path}); err != nil {
		_ = f.Close() // never used
		return nil, fmt.Errorf("create socket %s: %w", name, err)
	}
	return f, nil
}

// attach connects to the VM's QEMU.
func (m *instance) attach(ctx context.Context, timeout time.Duration) (*qemuProcess, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	r := &qemuProcess{stateChanged: make(chan struct{}, 1), done: make(chan struct{}), deadlineChanged: make(chan struct{}, 1)}
	path, d, err := shortSocketPath(m.dir, qmpSocket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = d.Close() }() // nothing was written
	if r.client, err = dialWithRetry(ctx, path, timeout, r.handleEvent); err != nil {
		return nil, err
	}
	if r.pidfd, err = unix.PidfdOpen(r.client.PID(), 0); err == nil {
		if err = r.client.Do(ctx, "query-status", nil, nil); err == nil { // a response proves that the PID was not reused
			r.console, err = openConsole(ctx, filepath.Join(filepath.Dir(path), ttySocket))
		}
		if err != nil {
			_ = unix.Close(r.pidfd) // nothing was written
		}
	}
	if err != nil {
		_ = r.client.Close() // QEMU keeps running
		return nil, fmt.Errorf("find the QEMU process: %w", err)
	}
	return r, nil
}

const (
	// reattachTimeout is how long to wait for a QEMU from an earlier process to listen, and startPause is the delay between attempts.
	reattachTimeout = 5 * time.Second
	startPause      = 2 * time.Millisecond
)

// dialWithRetry connects to a QEMU that may still be starting.
func dialWithRetry(ctx context.Context, path string, timeout time.Duration, heard func(qmp.Event)) (*qmp.Client, error) {
	tick := time.NewTicker(startPause)
	defer tick.Stop()
	for until := time.Now().Add(timeout); ; {
		c, err := qmp.Dial(ctx, path, heard)
		if !errors.Is(err, unix.ECONNREFUSED) || time.Now().After(until) {
			return c, err
		}
		select {
		case <-ctx.Done():
			return nil, errors.Join(err, ctx.Err())
		case <-tick.C:
		}
	}
}

// disconnect disconnects from QEMU without stopping it.
func (r *qemuProcess) disconnect() {
	r.disconnectOnce.Do(func() {
		_ = r.client.Close() // QEMU keeps running
		r.console.close()
		_ = unix.Close(r.pidfd) // nothing was written
	})
}

// tail retains the end of QEMU's output.
type tail struct {
	text atomic.Pointer[string]
}

const tailBytes = 2 << 10

func (t *tail) read(from io.ReadCloser) {
	defer func() { _ = from.Close() }() // nothing was written
	buf := make([]byte, tailBytes)
	kept := ""
	for {
		n, err := from.Read(buf)
		kept += string(buf[:n])
		kept = kept[max(0, len(kept)-tailBytes):]
		text := kept
		t.text.Store(&text)
		if err != nil {
			return
		}
	}
}

// String returns the last line.
func (t *tail) String() string {
	if t == nil || t.text.Load() == nil {
		return ""
	}
	text := strings.TrimSpace(*t.text.Load())
	if text = text[strings.LastIndexByte(text, '\n')+1:]; qmp.IsWaiting(text) {
		return ""
	}
	return strings.ToValidUTF8(text, "")
}
