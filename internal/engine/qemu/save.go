package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/engine/qemu/vminit"
)

const (
	memoryFile = "memory"
	diskFile   = "disk"
	// holdTimeout limits how long a VM may take to flush and freeze its file system.
	holdTimeout = 30 * time.Second
	// requestTimeout limits the wait for a thawed VM's response. The VM may be busy, and runs regardless.
	requestTimeout = 10 * time.Second
)

// maxMemoryFile returns the maximum size of a VM's memory file, including device state.
func maxMemoryFile(bytes int64) int64 { return bytes + bytes/4 + 256<<20 }

// Save implements engine.Engine.
func (e *Engine) Save(ctx context.Context, id types.SandboxID, spec engine.SaveSpec) (engine.Saved, error) {
	g, err := e.guests.Find(id)
	if err != nil {
		return engine.Saved{}, err
	}
	if !g.running() {
		return engine.Saved{}, engine.NotRunning(id)
	}
	if err := checkSave(&spec); err != nil {
		return engine.Saved{}, fmt.Errorf("save %s: %w", id, err)
	}
	if spec.Stream != nil {
		if spec.Dir, err = e.makeTransferDir(id); err != nil {
			return engine.Saved{}, fmt.Errorf("save %s: %w", id, err)
		}
		defer func() { _ = os.RemoveAll(spec.Dir) }() // on failure, the next transfer deletes it
	}
	saved, err := e.save(ctx, g, &spec)
	if err == nil && spec.Stream != nil {
		err = sendFiles(spec.Stream, spec.Dir)
	}
	if err != nil || !spec.Hold {
		err = errors.Join(err, g.thaw(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return engine.Saved{}, fmt.Errorf("save %s: %w", id, err)
	}
	return saved, nil
}

func checkSave(spec *engine.SaveSpec) error {
	switch {
	case spec.Kind != engine.SaveMemory && spec.Kind != engine.SaveFiles:
		return errdefs.Unsupportedf("a sandbox in a VM cannot be saved as %.40q: the kind must be %q or %q", spec.Kind, engine.SaveMemory, engine.SaveFiles)
	case spec.Stream != nil && spec.Kind == engine.SaveMemory:
		return nil
	case spec.Stream != nil:
		return errdefs.Unsupportedf("only memory can be streamed, not %s", spec.Kind)
	}
	entries, err := os.ReadDir(spec.Dir)
	if errors.Is(err, os.ErrNotExist) || len(entries) > 0 {
		return errdefs.Invalidf("checkpoint directory %s must exist and be empty", spec.Dir)
	}
	return err
}

// save writes the checkpoint and leaves the guest frozen.
func (e *Engine) save(ctx context.Context, g *guest, spec *engine.SaveSpec) (engine.Saved, error) {
	if spec.Kind == engine.SaveFiles {
		if err := g.holdDisk(ctx); err != nil {
			return engine.Saved{}, err
		}
	}
	hw := e.hardware()
	hw.CPU = g.rec.CPU
	err := control(ctx, g.dir, func(c *qmp.Client) (err error) {
		if hw.Version, hw.MachineType, err = c.Running(ctx); err != nil {
			return err
		}
		if err := pauseVM(ctx, c); err != nil || spec.Kind == engine.SaveFiles {
			return err
		}
		defer e.cfg.Groups.Prioritize(g.id, engine.GuestStopped)()
		if err := skipPages(ctx, c, false); err != nil { // it may have started from a boot snapshot
			return err
		}
		return write(ctx, c, filepath.Join(spec.Dir, memoryFile), g.rec.Limits)
	})
	if err != nil {
		return engine.Saved{}, err
	}
	saved, err := g.copyDisk(filepath.Join(spec.Dir, diskFile))
	if err != nil {
		return saved, err
	}
	return saved, e.complete(spec, g, hw, &saved)
}

// holdDisk makes the VM flush and freeze its file system. A frozen VM is thawed first, so that it can respond.
func (g *guest) holdDisk(ctx context.Context) error {
	if err := g.thaw(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	return g.sendRequest(ctx, &vminit.Request{Hold: true})
}

func (g *guest) sendRequest(ctx context.Context, order *vminit.Request) error {
	o, err := dialInit(ctx, g.dir)
	if err != nil {
		return err
	}
	defer o.close()
	return o.send(ctx, order)
}

// state returns the VM's run state.
func state(ctx context.Context, c *qmp.Client) (string, error) {
	var says struct {
		Status string `json:"status"`
	}
	err := c.Do(ctx, "query-status", nil, &says)
	return says.Status, err
}

// pauseVM pauses the VM. After a save the VM must run briefly, or QEMU will not save it again.
func pauseVM(ctx context.Context, c *qmp.Client) error {
	now, err := state(ctx, c)
	if err == nil && now == "postmigrate" {
		err = c.Do(ctx, "cont", nil, nil)
	}
	if err != nil {
		return err
	}
	return c.Do(ctx, "stop", nil, nil)
}

// write saves the memory of a paused VM to a file.
func write(ctx context.Context, c *qmp.Client, path string, size types.Resources) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, fileMode) //nolint:gosec // in the caller's directory
	if err != nil {
		return err
	}
	return errors.Join(classifyTransferError(c.SaveMemory(ctx, f, maxMemoryFile(size.MemoryBytes))), f.Close())
}

// load restores a VM's memory from a file.
func load(ctx context.Context, c *qmp.Client, path string) error {
	f, err := os.Open(path) //nolint:gosec // in the caller's directory
	if err != nil {
		return fmt.Errorf("open checkpoint: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	return classifyTransferError(c.LoadMemory(ctx, f))
}

// classifyTransferError turns a migration failure into ErrUnavailable, because it may succeed later or on another node.
func classifyTransferError(err error) error {
	if errors.Is(err, qmp.ErrTransfer) {
		return errdefs.Unavailablef("%v", err)
	}
	return err
}

// copyDisk copies the disk of a frozen guest.
func (g *guest) copyDisk(path string) (engine.Saved, error) {
	from, err := g.openDisk()
	if err != nil {
		return engine.Saved{}, err
	}
	defer func() { _ = from.Close() }() // read-only
	return guestdisk.Save(from, path)
}

// Thaw implements engine.Engine.
func (e *Engine) Thaw(ctx context.Context, id types.SandboxID) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if !g.running() {
		return engine.NotRunning(id)
	}
	if err := g.thaw(ctx); err != nil {
		return fmt.Errorf("thaw sandbox %s: %w", id, err)
	}
	return nil
}

// thaw resumes the VM and sets its clock. A VM that does not respond still runs.
func (g *guest) thaw(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	stood := false
	err := control(ctx, g.dir, func(c *qmp.Client) error {
		now, err := state(ctx, c)
		if err != nil || now == "running" {
			return err
		}
		stood = true
		return c.Do(ctx, "cont", nil, nil)
	})
	if err != nil || !stood {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if g.rec.Pending == nil {
		_ = g.sendRequest(ctx, &vminit.Request{Now: time.Now()}) // as above
		return nil
	}
	order := *g.rec.Pending
	order.Now = time.Now()
	if err := g.sendRequest(ctx, &order); err != nil { // without its new address the VM is unreachable
		return err
	}
	g.rec.Pending = nil
	return engine.WriteRecord(g.dir, g.rec)
}
