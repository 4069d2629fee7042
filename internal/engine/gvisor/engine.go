package gvisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"

	"gvisor.dev/gvisor/runsc/config"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentrymain"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

const (
	// dirMode excludes other users. A sentry receives what it needs as open files.
	dirMode  = 0o700
	fileMode = 0o600

	// DefaultSentryBytes is how much a guest's cgroup may use beyond the guest's memory limit. It covers the sentry's heap, the stubs' page
	// tables and the guest's growth between two memory checks.
	DefaultSentryBytes = 192 << 20

	modulePath = "gvisor.dev/gvisor"
)

// Config configures an Engine.
type Config struct {
	// Root is the absolute path of the runtime directory, such as <data>/node/gvisor. It is created if necessary.
	Root string
	// CgroupParent names the parent cgroup of all guests, such as "cloister-<node id>". It must be unique on the host.
	CgroupParent string
	// ExePath is the sentry binary, which must call Maybe first. Empty means this binary.
	ExePath string
	// Sentries provides the sentries of other gVisor versions. Without it, their memory checkpoints return ErrUnsupported.
	Sentries Sentries
	// MemoryBudgetBytes limits the memory of all guests together; 0 means no limit.
	MemoryBudgetBytes int64
	// SentryBytes is what a guest's processes may use beyond the guest's memory limit; 0 means DefaultSentryBytes.
	SentryBytes int64
	// KVM boots guests on gVisor's KVM platform. A restored guest always has the platform of its checkpoint.
	KVM bool
	// ReleaseSpace, if set, frees the space for a small file when the disk of Root is full.
	ReleaseSpace func() `json:"-"`
	// Logger receives the engine's warnings, and gVisor's messages at debug level. Nil discards them.
	Logger *slog.Logger
}

// Engine is an engine.Engine on gVisor.
type Engine struct {
	exe      *os.File // the open sentry binary; nil if that is this binary
	program  string   // the path that executes it
	cfg      Config
	log      *slog.Logger
	conf     *config.Config
	cgroups  *cgroup.Manager
	launcher *launcher
	pool     prestartPool

	headroom headroom

	guests *engine.Registry[guest, record]

	inotifyRaised sync.Once
}

var (
	_ engine.Engine     = (*Engine)(nil)
	_ engine.Mounter    = (*Engine)(nil)
	_ engine.LockHolder = (*Engine)(nil)
	_ engine.Chowner    = (*Engine)(nil)
	_ engine.Extractor  = (*Engine)(nil)
	_ engine.Versioner  = (*Engine)(nil)
)

// New returns an Engine on cfg.Root. It adopts the guests that an earlier daemon started there.
// Errors: ErrInvalid for an invalid configuration, ErrUnsupported if the host cannot run guests.
func New(cfg Config) (*Engine, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	if config.CgoEnabled && cfg.ExePath == "" {
		return nil, errdefs.Unsupportedf("gvisor: this binary was built with cgo, so it cannot run as a sentry: " +
			"build it with CGO_ENABLED=0")
	}
	if os.Geteuid() != 0 {
		return nil, errdefs.Unsupportedf("gvisor: running guests needs root; this process runs as user %d", os.Geteuid())
	}
	if err := os.MkdirAll(cfg.Root, dirMode); err != nil {
		return nil, fmt.Errorf("create runtime directory %s: %w", cfg.Root, err)
	}
	conf, err := newConf(cfg.Root)
	if err != nil {
		return nil, fmt.Errorf("configure gvisor: %w", err)
	}
	cg, err := cgroup.Open(cfg.CgroupParent, cfg.Root, cfg.MemoryBudgetBytes, cfg.Logger)
	if err != nil {
		return nil, err
	}
	program, exe, err := openProgram(cfg.ExePath)
	if err != nil {
		return nil, err
	}
	captureLog(cfg.Logger)
	e := &Engine{
		exe: exe, program: program, cfg: cfg, log: cfg.Logger, conf: conf, cgroups: cg,
		launcher: &launcher{program: program, log: cfg.Logger},
	}
	e.guests = engine.NewRegistry(cfg.Root, e.adopt)
	return e, e.cleanUpPrestarted(context.Background())
}

// openProgram returns a path that executes the sentry binary even if the file is replaced or deleted. The returned file must stay open for
// that. An empty path means this binary.
func openProgram(path string) (string, *os.File, error) {
	if path == "" {
		return "/proc/self/exe", nil, nil
	}
	f, err := os.Open(path) //nolint:gosec // the configured binary
	if err != nil {
		return "", nil, fmt.Errorf("open sentry: %w", err)
	}
	// /proc/self would not work, because a new process has different descriptors.
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()), f, nil
}

// check validates the configuration and fills in defaults.
func (c *Config) check() error {
	if !filepath.IsAbs(c.Root) {
		return errdefs.Invalidf("gvisor: runtime directory %q must be an absolute path", c.Root)
	}
	c.Root = filepath.Clean(c.Root)
	if !validCgroupName(c.CgroupParent) {
		return errdefs.Invalidf("gvisor: cgroup name %q must be 1 to 64 letters, digits, '-', '_' or '.'", c.CgroupParent)
	}
	if c.MemoryBudgetBytes < 0 || c.SentryBytes < 0 {
		return errdefs.Invalidf("gvisor: memory budget %d and sentry allowance %d must not be negative",
			c.MemoryBudgetBytes, c.SentryBytes)
	}
	if c.SentryBytes == 0 {
		c.SentryBytes = DefaultSentryBytes
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.KVM {
		return checkKVM()
	}
	return nil
}

// validCgroupName reports whether s is a valid cgroup name: 1 to 64 letters, digits, '-', '_' or '.', starting with a letter or digit.
func validCgroupName(s string) bool {
	if s == "" || len(s) > 64 || strings.ContainsAny(s[:1], "-_.") {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		plain := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		return !plain && !strings.ContainsRune("-_.", r)
	})
}

// newConf returns gVisor's configuration, which is the same for all guests.
func newConf(root string) (*config.Config, error) {
	return sentryproto.ParseConf([]string{
		"--root=" + root,
		"--network=sandbox",
		"--platform=systrap",
		"--ignore-cgroups=true",
		"--directfs=false",
		"--overlay2=none",
		"--allow-suid=true",
		"--net-raw=true",
		"--host-settings=ignore",
		"--restore-spec-validation=ignore",
	})
}

// Caps implements engine.Engine.
func (e *Engine) Caps() engine.Caps {
	caps := engine.Caps{Name: engineName, Version: moduleVersion()}
	caps.Capabilities = append(caps.Capabilities, "disk_limit", "memory_limit", "cpu_limit",
		"save_memory", "save_files", "save_layer", "mounts")
	if e.cfg.KVM {
		caps.Capabilities = append(caps.Capabilities, types.CapabilityGVisorKVM)
	}
	if e.cgroups.Unified() {
		caps.Capabilities = append(caps.Capabilities, "cgroup_v2")
	} else {
		caps.Capabilities = append(caps.Capabilities, "cgroup_v1")
	}
	return caps
}

// moduleVersion returns the version of the gVisor module in this binary.
func moduleVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			if m.Path == modulePath {
				return m.Version
			}
		}
	}
	return cmp.Or(sentrymain.FilterVersion, "unknown")
}

// Purge stops all guests and deletes the runtime directory and the parent cgroup. It also closes the sentry binary, so that the file system
// can be unmounted. The Engine cannot start guests afterwards.
func (e *Engine) Purge(ctx context.Context) error {
	e.StopPrestarted(ctx)
	list, err := e.List(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, g := range list {
		errs = append(errs, e.Stop(ctx, g.ID))
	}
	errs = append(errs, e.stopHolders(ctx), e.cgroups.Purge(ctx))
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("purge %s: %w", e.cfg.Root, err)
	}
	if err := os.RemoveAll(e.cfg.Root); err != nil {
		return fmt.Errorf("purge %s: %w", e.cfg.Root, err)
	}
	e.launcher.stop()
	if e.exe != nil {
		return e.exe.Close()
	}
	return nil
}
