package qemu

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/engine/qemu/tap"
	"github.com/cloister-dev/cloister/internal/engine/qemu/vminit"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

const (
	undoTimeout = 30 * time.Second
	// exitTimeout is how long QEMU may take to exit after it has closed its monitor.
	exitTimeout = 5 * time.Second
	// overhead is the memory that QEMU may use beyond the VM's.
	overhead = 320 << 20
	// seedBytes is the size of the random seed that each guest receives.
	seedBytes  = 32
	outputFile = "says"
	maxOutput  = 4 << 10
)

// startOp is the state of one Start call.
type startOp struct {
	// extended means that the disk is larger than its file system.
	extended bool

	e    *Engine
	spec engine.Spec
	dir  string
	from manifest // of spec.Checkpoint
	// files are the descriptors that QEMU inherits, in order.
	files []*os.File
	net   *tap.Device
	guest *guest
	// snapshotKey is the guest's boot snapshot key, or empty.
	snapshotKey string
	// pages is the file that backs the VM's memory, or empty. With fills the VM writes to the file. Otherwise it maps the file
	// copy-on-write.
	pages string
	fills bool
}

// Start implements engine.Engine.
func (e *Engine) Start(ctx context.Context, spec engine.Spec) error {
	if err := errors.Join(spec.Check(), ctx.Err()); err != nil {
		return err
	}
	if err := checkSupported(&spec); err != nil {
		return fmt.Errorf("start sandbox %s: %w", spec.ID, err)
	}
	if !e.cfg.KVM && e.cfg.MayEmulate != nil {
		if err := e.cfg.MayEmulate(); err != nil {
			return err
		}
	}
	if done, err := e.startFromSnapshot(ctx, &spec); done {
		return err
	}
	if spec.Stream != nil {
		dir, err := e.receive(&spec)
		if err != nil {
			return fmt.Errorf("start sandbox %s: %w", spec.ID, err)
		}
		defer func() { _ = os.RemoveAll(dir) }() // on failure, the next transfer deletes it
		spec.Checkpoint, spec.Stream = dir, nil
	}
	from, err := e.source(&spec)
	if err != nil {
		return fmt.Errorf("start sandbox %s: %w", spec.ID, err)
	}
	return e.launch(ctx, &startOp{e: e, spec: spec, dir: e.dir(spec.ID), from: from, snapshotKey: e.snapshotKey(&spec)})
}

// launch executes a start, and rolls it back on failure.
func (e *Engine) launch(ctx context.Context, s *startOp) error {
	id := s.spec.ID
	if err := e.guests.Reserve(id); err != nil {
		return err
	}
	err := s.run(ctx)
	closefds.All(s.files) // QEMU has duplicates
	if err != nil {
		return s.undo(ctx, err)
	}
	s.guest.snapshotKey, s.guest.spec = s.snapshotKey, s.spec
	e.guests.Add(id, s.guest)
	return nil
}

// checkSupported rejects a spec that a VM does not support.
func checkSupported(spec *engine.Spec) error {
	switch {
	case len(spec.Mounts) > 0:
		return errdefs.Unsupportedf("a sandbox in a VM cannot mount volumes: omit its volumes, or use the gvisor engine")
	case spec.Limits.MemoryBytes < MinMemory:
		return errdefs.Invalidf("%d MiB of memory: a VM needs at least %d MiB", spec.Limits.MemoryBytes>>20, MinMemory>>20)
	}
	return nil
}

// run executes the steps of a start.
func (s *startOp) run(ctx context.Context) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	if err := s.spawn(); err != nil {
		return err
	}
	s.guest.watch()
	// Cancel the remaining steps if the VM exits.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-s.guest.exited:
			cancel(errExited)
		case <-ctx.Done():
		}
	}()
	err := s.startVM(ctx)
	if errors.Is(err, qmp.ErrClosed) { // QEMU closes its sockets before it exits, and only its output has the reason
		select {
		case <-ctx.Done():
		case <-time.After(exitTimeout):
		}
	}
	if err != nil && errors.Is(context.Cause(ctx), errExited) {
		return errdefs.Unavailablef("the VM exited: %s", s.exitReason())
	}
	return err
}

var errExited = errors.New("the VM exited")

// startVM loads the checkpoint, if any, resumes the VM unless it is held, and sends its first request.
func (s *startOp) startVM(ctx context.Context) error {
	endPriority := s.e.cfg.Groups.Prioritize(s.spec.ID, engine.GuestStopped)
	defer endPriority()
	o, err := dialInit(ctx, s.dir)
	if err != nil {
		return err
	}
	defer o.close()
	err = control(ctx, s.dir, func(c *qmp.Client) error {
		if s.pages != "" {
			if err := skipPages(ctx, c, true); err != nil {
				return err
			}
		}
		if s.from.Kind == engine.SaveMemory {
			if err := load(ctx, c, filepath.Join(s.spec.Checkpoint, memoryFile)); err != nil {
				return err
			}
		}
		if s.spec.Hold {
			return nil
		}
		endPriority()
		return c.Do(ctx, "cont", nil, nil)
	})
	if err != nil {
		return err
	}
	return s.sendFirstRequest(ctx, o)
}

// open opens the files that QEMU inherits, in descriptor order.
func (s *startOp) open(ctx context.Context) error {
	for _, name := range []string{qmpSocket, consoleSocket, lineSocket} {
		f, err := listener(s.dir, name)
		if err != nil {
			return err
		}
		s.files = append(s.files, f)
	}
	image, err := guestdisk.OpenImage(s.spec.RootFS)
	if err != nil {
		return err
	}
	s.files = append(s.files, image)
	from := ""
	if s.from.Kind != "" {
		from = filepath.Join(s.spec.Checkpoint, diskFile)
	}
	disk, err := s.e.makeDisk(ctx, s.spec.ScratchDir, from, s.spec.Limits.DiskBytes)
	if err != nil {
		return err
	}
	s.files = append(s.files, disk)
	if s.extended, err = guestdisk.Extend(disk, s.spec.Limits.DiskBytes); err != nil {
		return err
	}
	if s.net, err = tap.Open(s.spec.NetNS); err != nil {
		return err
	}
	s.files = append(s.files, s.net.File)
	return ctx.Err()
}

// spawn starts a paused QEMU, moves it into its cgroup and writes the record.
func (s *startOp) spawn() error {
	hw := s.e.hardwareFor(&s.from)
	cpu, err := s.e.cfg.Hardware.CPUArgument(hw.CPU)
	if err != nil {
		return errdefs.Unsupportedf("%v", err)
	}
	says, err := os.OpenFile(filepath.Join(s.dir, outputFile), os.O_CREATE|os.O_WRONLY|os.O_APPEND, fileMode)
	if err != nil {
		return err
	}
	defer func() { _ = says.Close() }() // QEMU has a duplicate
	l := s.spec.Limits
	spec := &jail.Spec{
		Root: filepath.Join(s.e.cfg.Root, rootDir), NetNS: s.spec.NetNS, Program: s.e.cfg.Program,
		Args:   s.arguments(hw.MachineType, cpu),
		Binds:  []jail.Bind{{From: s.e.start.kernel, At: kernelInJail}, {From: s.e.start.initramfs, At: initramfsInJail}},
		Output: says, Files: s.files, MaxFileBytes: max(l.DiskBytes, l.MemoryBytes),
	}
	if s.pages != "" { // QEMU always opens it for writing
		spec.Binds = append(spec.Binds, jail.Bind{From: s.pages, At: pagesInJail, Writable: true})
	}
	if s.e.cfg.KVM {
		spec.Devices = []string{"/dev/kvm"}
	}
	child, err := jail.Start(spec)
	if err != nil {
		return err
	}
	p, err := openProcess(child.Pid, 0)
	if err != nil {
		_ = child.Kill() // it may have exited
		_, _ = child.Wait()
		return fmt.Errorf("find the process of qemu: %w", err)
	}
	p.child = child
	var st unix.Stat_t
	if err := unix.Fstat(int(s.files[fdDisk-fdQMP].Fd()), &st); err != nil {
		return fmt.Errorf("stat the disk: %w", err)
	}
	s.guest = &guest{id: s.spec.ID, dir: s.dir, proc: p, rec: record{
		PID: p.PID, StartTicks: p.Start, Limits: l, Hostname: s.hostname(), Device: st.Dev, Inode: st.Ino, CPU: hw.CPU,
	}}
	l.MemoryBytes += overhead
	if err := s.e.cfg.Groups.Put(string(s.spec.ID), p.PID, l); err != nil {
		return fmt.Errorf("apply the VM's resource limits: %w", err)
	}
	return engine.WriteRecord(s.dir, s.guest.rec)
}

func (s *startOp) hostname() string {
	if s.spec.Hostname != "" {
		return s.spec.Hostname
	}
	return string(s.spec.ID)
}

// sendFirstRequest sends the VM its first request: the command after a boot, and in every case its hostname, address, time and random seed.
func (s *startOp) sendFirstRequest(ctx context.Context, o *initConn) error {
	order := &vminit.Request{Hostname: s.hostname(), Now: time.Now(), Seed: make([]byte, seedBytes)}
	_, _ = rand.Read(order.Seed) // never fails
	if s.net.Address.IsValid() {
		order.Network = &vminit.Network{Address: s.net.Address, Gateway: s.net.Gateway, MTU: s.net.MTU}
	}
	if s.extended {
		order.GrowDisk = s.spec.Limits.DiskBytes
	}
	if s.spec.Hold {
		s.guest.rec.Pending = order
		return engine.WriteRecord(s.dir, s.guest.rec)
	}
	if s.from.Kind != engine.SaveMemory {
		order.Args, order.Env = s.spec.Args, s.spec.Env
		a, err := o.receive(ctx)
		if err != nil {
			return err
		}
		if !a.Ready {
			return errdefs.Unavailablef("the VM did not become ready: %.200s", a.Error)
		}
		order.Now = time.Now() // booting takes a while
	}
	return o.send(ctx, order)
}

// exitReason describes why a VM exited during its start.
func (s *startOp) exitReason() string {
	s.guest.mu.Lock()
	reason := s.guest.exit.Reason
	s.guest.mu.Unlock()
	if text := tailOf(filepath.Join(s.dir, outputFile)); text != "" {
		reason += "; QEMU output: " + text
	}
	if text := s.guest.console.last().line; text != "" {
		reason += "; console output: " + text
	}
	return reason
}

// tailOf returns the last line of a file.
func tailOf(path string) string {
	f, err := os.Open(path) //nolint:gosec // in the engine's own directory
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }() // read-only
	if info, err := f.Stat(); err == nil && info.Size() > maxOutput {
		_, _ = f.Seek(-maxOutput, io.SeekEnd) // on failure the beginning is read
	}
	raw, _ := io.ReadAll(io.LimitReader(f, maxOutput)) // a partial read is still useful
	text := strings.TrimSpace(strings.ToValidUTF8(string(raw), ""))
	return text[strings.LastIndexByte(text, '\n')+1:]
}

// undo rolls back a failed start.
func (s *startOp) undo(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return fmt.Errorf("start sandbox %s: %w", s.spec.ID, errors.Join(err, s.discard(ctx)))
}

// discard kills the VM, cleans up and releases its reservation.
func (s *startOp) discard(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	var err error
	if s.guest != nil {
		err = s.guest.kill(ctx)
	}
	err = errors.Join(err, s.e.cleanUp(ctx, s.spec.ID))
	s.e.guests.Remove(s.spec.ID, nil)
	return err
}
