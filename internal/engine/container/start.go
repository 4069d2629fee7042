package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
)

const undoTimeout = 30 * time.Second

// startOp is the state of one Start call.
type startOp struct {
	e    *Engine
	spec *engine.Spec
	g    *guest
	// mapping belongs to idRanges. image and disk are loop devices, and volumes are the detached mounts for spec.Mounts.
	mapping, image, disk *os.File
	volumes              []*os.File
	// rootMapping replaces mapping for a root with large IDs.
	rootMapping *os.File
}

// Start implements engine.Engine.
func (e *Engine) Start(ctx context.Context, spec engine.Spec) error {
	if err := errors.Join(spec.Check(), ctx.Err()); err != nil {
		return err
	}
	if err := checkSupported(&spec); err != nil {
		return fmt.Errorf("start sandbox %s: %w", spec.ID, err)
	}
	ids, err := e.ranges.acquire()
	if err != nil {
		return err
	}
	if err := e.guests.Reserve(spec.ID); err != nil {
		e.ranges.release(ids)
		return err
	}
	s := &startOp{e: e, spec: &spec, g: e.newGuest(spec.ID, record{Boot: e.boot, Limits: spec.Limits, IDs: ids, RecordsMounts: true})}
	err = s.run(ctx)
	s.close()
	if err != nil {
		return s.undo(ctx, err)
	}
	e.guests.Add(spec.ID, s.g)
	return nil
}

// checkSupported rejects a spec that a container does not support.
func checkSupported(spec *engine.Spec) error {
	switch {
	case spec.Stream != nil:
		return errNoMemory()
	case spec.Limits.DiskBytes < MinDisk:
		return errdefs.Invalidf("a disk of %s: a container needs at least %s", types.FormatBytes(spec.Limits.DiskBytes), types.FormatBytes(MinDisk))
	case spec.Checkpoint != "":
		if err := checkCheckpoint(spec); err != nil {
			return fmt.Errorf("checkpoint %s: %w", spec.Checkpoint, err)
		}
	}
	return nil
}

// run executes the steps of a start.
func (s *startOp) run(ctx context.Context) error {
	e, id := s.e, s.spec.ID
	if err := s.open(ctx); err != nil {
		return err
	}
	if err := e.cgroups.Prepare(id, s.spec.Limits); err != nil {
		return err
	}
	var pid int
	if err := onThread(func() (err error) { pid, err = s.spawn(ctx); return err }); err != nil {
		return err
	}
	proc, err := pidfd.Open(pid, 0)
	if err != nil {
		_ = unix.Kill(pid, unix.SIGKILL) // it is our child, and not reaped yet
		reap(pid)
		return fmt.Errorf("open the first process: %w", err)
	}
	s.g.proc, s.g.child = proc, true
	s.g.rec.PID, s.g.rec.StartTicks, s.g.rec.Device = pid, proc.Start, s.disk.Name()
	s.g.watch()
	e.cpus.started(id)
	for i, m := range s.spec.Mounts {
		if err := e.attachVolume(s.g, s.volumes[i], m.Path); err != nil {
			return err
		}
	}
	if err := e.cgroups.LimitCPU(id, s.spec.Limits.MilliCPU); err != nil {
		return err
	}
	return errors.Join(engine.WriteRecord(e.guests.Dir(id), s.g.rec), ctx.Err())
}

// open opens everything that the start needs of the host's files.
func (s *startOp) open(ctx context.Context) (err error) {
	if s.mapping, err = s.e.ranges.mapping(s.g.rec.IDs, s.e.runc.Path); err != nil {
		return err
	}
	if len(s.spec.LargeIDs) > 0 {
		if s.rootMapping, err = newMapping(s.g.rec.IDs, s.spec.LargeIDs, s.e.runc.Path); err != nil {
			return err
		}
	}
	if s.image, err = s.e.images.open(ctx, s.spec.RootFS); err != nil {
		return err
	}
	for _, m := range s.spec.Mounts {
		volume, err := s.e.cloneMount(m, s.g.rec.IDs, s.mapping)
		if err != nil {
			return err
		}
		s.volumes = append(s.volumes, volume)
	}
	from := ""
	if s.spec.Checkpoint != "" {
		from = filepath.Join(s.spec.Checkpoint, diskFile)
	}
	if s.disk, err = s.e.createDisk(ctx, s.spec.ID, from, s.spec.Limits.DiskBytes); err != nil {
		return classifyError(err)
	}
	return ctx.Err()
}

func (s *startOp) close() {
	closefds.All(s.volumes)
	_, _, _ = s.image.Close(), s.disk.Close(), s.rootMapping.Close() // read-only, or nil
}

// spawn mounts the guest's files and runs runc. It changes the calling thread's namespaces permanently.
func (s *startOp) spawn(ctx context.Context) (pid int, err error) {
	id, ids := s.spec.ID, s.g.rec.IDs
	profile := s.e.armor.profile(ctx) // needs the host's files
	if err := enterStage(); err != nil {
		return 0, err
	}
	if err := mountRoot(s.image, s.disk, cmp.Or(s.rootMapping, s.mapping), s.spec.Volatile); err != nil {
		return 0, err
	}
	if err := enterNetwork(s.spec.NetNS, ids); err != nil {
		return 0, err
	}
	oci, err := ociSpec(s.spec, ids, s.e.cgroups.Path(id), s.e.cpus.assign(id, cpuCount(s.spec.Limits)))
	if err != nil {
		return 0, err
	}
	oci.Process.ApparmorProfile = profile
	if err := cmp.Or(addGPUs(oci, s.spec.GPUs), ctx.Err()); err != nil {
		return 0, err
	}
	return s.e.runc.run(ctx, id, oci)
}

// undo rolls back a failed start.
func (s *startOp) undo(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		cause = context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	err := s.e.destroy(ctx, s.spec.ID, s.g)
	s.e.guests.Remove(s.spec.ID, nil)
	return fmt.Errorf("start sandbox %s: %w", s.spec.ID, errors.Join(cause, err))
}
