package qemu

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
)

// Name is the name that selects this engine.
const Name = "qemu"

const (
	dirMode  = 0o700
	fileMode = 0o600
	// rootDir is the mount point of the jails' roots, bootDir has the boot files, and blankDir has empty disks. None is a valid guest ID.
	rootDir, bootDir, blankDir = ".root", ".boot", ".blank"

	// MinMemory is the minimum memory of a guest, in bytes. The kernel and a few processes need that much.
	MinMemory = 96 << 20
)

// Usage is the resource usage of a cgroup.
type Usage = engine.Stats

// groups manages cgroups. cgroup.Groups implements it.
type groups interface {
	engine.Prioritizer
	// Put creates the named cgroup if necessary, sets its limits and moves a process into it.
	Put(name string, pid int, size types.Resources) error
	// Usage returns the resource usage of a cgroup.
	Usage(name string) Usage
	// Remove kills the processes in a cgroup and deletes it.
	Remove(ctx context.Context, name string) error
}

// Config configures an Engine. All fields except Logger and MayEmulate are required.
type Config struct {
	// Root is the absolute path of the runtime directory.
	Root string
	// Program is the QEMU binary, and Hardware is what it supports.
	Program  string
	Hardware qmp.Hardware
	// KVM enables hardware virtualization. Without it QEMU emulates the CPU, which is many times slower.
	KVM bool
	// MayEmulate returns an error if no guest may start without KVM.
	MayEmulate func() error
	// Kernels is the directory that contains boot and lib/modules. It is / for the host's kernels.
	Kernels string
	// InitBinary returns the init binary, which must run vminit.Main if vminit.Called.
	InitBinary func() ([]byte, error)
	Groups     groups
	Logger     *slog.Logger
}

// Engine is an engine.Engine on QEMU.
type Engine struct {
	cfg   Config
	log   *slog.Logger
	start bootFiles

	blanks guestdisk.Blanks
	// snapshots is read-locked while a guest starts from a boot snapshot. converting has the keys of the snapshots that are being built, and
	// work tracks those goroutines.
	snapshots  sync.RWMutex
	converting sync.Map
	work       sync.WaitGroup

	guests *engine.Registry[guest, record]
}

var (
	_ engine.Engine          = (*Engine)(nil)
	_ engine.BootSnapshotter = (*Engine)(nil)
)

// New returns an Engine on cfg.Root. It adopts the guests that an earlier daemon started there. If the host has no suitable kernel, it
// returns ErrUnsupported with the name of a package to install.
func New(cfg Config) (*Engine, error) {
	if !filepath.IsAbs(cfg.Root) || cfg.Program == "" || cfg.Hardware.MachineType == "" || cfg.InitBinary == nil || cfg.Groups == nil {
		return nil, errdefs.Invalidf("qemu: runtime directory %q must be an absolute path, and the QEMU binary, machine type, init binary and cgroups must be set", cfg.Root)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	for _, dir := range []string{cfg.Root, filepath.Join(cfg.Root, rootDir), filepath.Join(cfg.Root, bootDir), filepath.Join(cfg.Root, blankDir), filepath.Join(cfg.Root, bootSnapshotDir)} {
		if err := os.MkdirAll(dir, dirMode); err != nil {
			return nil, fmt.Errorf("create runtime directory: %w", err)
		}
	}
	e := &Engine{cfg: cfg, log: cfg.Logger, blanks: guestdisk.Blanks{Dir: filepath.Join(cfg.Root, blankDir)}}
	e.guests = engine.NewRegistry(cfg.Root, e.adopt)
	var err error
	if e.start, err = e.prepareBootFiles(); err != nil {
		return nil, err
	}
	return e, nil
}

// Caps implements engine.Engine.
func (e *Engine) Caps() engine.Caps {
	caps := engine.Caps{Name: Name, Version: e.cfg.Hardware.Version, Capabilities: []string{"disk_limit", "memory_limit", "cpu_limit", "save_memory", "save_files"}}
	if e.cfg.KVM {
		caps.Capabilities = append(caps.Capabilities, "kvm")
	}
	return caps
}

// Purge stops all guests and deletes the runtime directory.
func (e *Engine) Purge(ctx context.Context) error {
	e.work.Wait()
	list, err := e.List(ctx)
	if err != nil {
		return err
	}
	errs := make([]error, 0, len(list))
	for _, g := range list {
		errs = append(errs, e.Stop(ctx, g.ID))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("purge %s: %w", e.cfg.Root, err)
	}
	return os.RemoveAll(e.cfg.Root)
}
