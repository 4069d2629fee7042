package container

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/guestdisk"
	"github.com/cloister-dev/cloister/internal/lib/inotifylimit"
)

// Name is the name that selects this engine.
const Name = "container"

const (
	dirMode  = 0o700
	fileMode = 0o600
	// blankDir has empty disks. It is not a valid guest ID.
	blankDir = ".blank"
)

// Config configures an Engine. All fields except Logger are required.
type Config struct {
	// Root is the absolute path of the runtime directory, which also stores the guests' disks.
	Root    string
	Cgroups cgroup.Groups
	Logger  *slog.Logger
}

// Engine is an engine.Engine on runc.
type Engine struct {
	root    string
	log     *slog.Logger
	runc    Runc
	boot    string
	cgroups *cgroup.Runtime

	blanks guestdisk.Blanks
	images imageDevices
	armor  appArmor
	ranges idRanges
	cpus   *cpuAssignments
	guests *engine.Registry[guest, record]
}

var (
	_ engine.Engine    = (*Engine)(nil)
	_ engine.Mounter   = (*Engine)(nil)
	_ engine.Chowner   = (*Engine)(nil)
	_ engine.Addresser = (*Engine)(nil)
	_ engine.Freezer   = (*Engine)(nil)
	_ engine.Meter     = (*Engine)(nil)
	_ engine.Salvager  = (*Engine)(nil)
)

// New returns an Engine on cfg.Root. It adopts the guests that an earlier daemon started there. If the host lacks something, it returns
// ErrUnsupported with a remedy.
func New(ctx context.Context, cfg Config) (*Engine, error) {
	runc, err := Check(ctx)
	if err != nil {
		return nil, err
	}
	e, err := open(cfg)
	if err != nil {
		return nil, err
	}
	e.runc, e.armor.list, e.armor.log = runc, loadedProfiles, e.log
	if err := os.MkdirAll(e.blanks.Dir, dirMode); err != nil {
		return nil, fmt.Errorf("create runtime directory: %w", err)
	}
	if err := inotifylimit.Raise(); err != nil {
		e.log.WarnContext(ctx, "inotify limits not raised, so containers can exhaust those of root", slog.Any("err", err))
	}
	if _, err := e.List(ctx); err != nil { // adoption reserves the guests' IDs and CPUs
		return nil, err
	}
	return e, nil
}

// open returns an Engine that cannot start guests.
func open(cfg Config) (*Engine, error) {
	if !filepath.IsAbs(cfg.Root) {
		return nil, errdefs.Invalidf("container: runtime directory %q must be an absolute path", cfg.Root)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, fmt.Errorf("read the boot ID: %w", err)
	}
	e := &Engine{root: cfg.Root, log: cfg.Logger, boot: strings.TrimSpace(string(boot)), blanks: guestdisk.Blanks{Dir: filepath.Join(cfg.Root, blankDir)}}
	if e.cgroups, err = cfg.Cgroups.Runtime(); err != nil {
		return nil, err
	}
	cpus, err := hostCPUs()
	if err != nil {
		return nil, err
	}
	e.cpus, e.guests = newCPUAssignments(cpus), engine.NewRegistry(cfg.Root, e.adopt)
	return e, nil
}

// Caps implements engine.Engine.
func (e *Engine) Caps() engine.Caps {
	version := "cgroup_v1"
	if e.cgroups.Unified() {
		version = "cgroup_v2"
	}
	return engine.Caps{
		Name: Name, Version: e.runc.Version,
		Capabilities: []string{"disk_limit", "memory_limit", "cpu_limit", version, "save_files", "save_layer", "mounts"},
	}
}

// Purge stops the guests in cfg.Root and deletes it, if it exists. It does not need runc.
func Purge(ctx context.Context, cfg Config) error {
	if _, err := os.Stat(cfg.Root); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	e, err := open(cfg)
	if err != nil {
		return err
	}
	list, err := e.List(ctx)
	if err != nil {
		return err
	}
	errs := make([]error, 0, len(list))
	for _, g := range list {
		errs = append(errs, e.Stop(ctx, g.ID))
	}
	if err := errors.Join(append(errs, e.cgroups.RemoveParents(ctx))...); err != nil {
		return fmt.Errorf("purge %s: %w", e.root, err)
	}
	return os.RemoveAll(e.root)
}
