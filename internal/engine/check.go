package engine

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Limits that apply to every engine.
const (
	maxMilliCPU    = 512 * 1000
	minMemoryBytes = 16 << 20
	minDiskBytes   = 1 << 20
	maxArgBytes    = 1 << 20
	maxMounts      = 64
	maxPath        = 4095
)

// validHostname reports whether s is a valid hostname: 1 to 64 letters, digits, '-' or '.', with a letter or digit at each end. It avoids a
// regular expression, which every sentry would compile at startup.
func validHostname(s string) bool {
	if s == "" || len(s) > 64 || strings.Trim(s, "-.") != s {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		plain := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		return !plain && r != '-' && r != '.'
	})
}

// Check returns ErrInvalid for a spec that no engine can run. It validates only the values and does not inspect the host.
func (s Spec) Check() error {
	if _, err := types.ParseSandboxID(string(s.ID)); err != nil {
		return err
	}
	if err := s.checkPaths(); err != nil {
		return err
	}
	if s.Checkpoint != "" && s.Stream != nil || s.Hold && s.Stream == nil {
		return errdefs.Invalidf("sandbox %s: checkpoint %q, stream %t, hold %t: checkpoint and stream are mutually exclusive, and hold requires a stream",
			s.ID, s.Checkpoint, s.Stream != nil, s.Hold)
	}
	if s.Hostname != "" && !validHostname(s.Hostname) {
		return errdefs.Invalidf("sandbox %s: hostname %.80q must be 1 to 64 letters, digits, '-' or '.'", s.ID, s.Hostname)
	}
	if err := s.checkCommand(); err != nil {
		return err
	}
	if err := s.checkMounts(); err != nil {
		return fmt.Errorf("sandbox %s: %w", s.ID, err)
	}
	return s.checkLimits()
}

func (s Spec) checkPaths() error {
	for _, p := range []struct {
		what, path string
		optional   bool
	}{
		{"root file system", s.RootFS, false},
		{"scratch directory", s.ScratchDir, false},
		{"network namespace", s.NetNS, true},
		{"checkpoint", s.Checkpoint, true},
	} {
		if p.optional && p.path == "" {
			continue
		}
		if !filepath.IsAbs(p.path) {
			return errdefs.Invalidf("sandbox %s: %s %.80q must be an absolute path", s.ID, p.what, p.path)
		}
	}
	return nil
}

func (s Spec) checkCommand() error {
	if (s.Checkpoint != "" || s.Stream != nil) && len(s.Args) == 0 {
		return nil // a memory checkpoint needs no command; the engine checks the checkpoint's kind
	}
	if len(s.Args) == 0 || s.Args[0] == "" {
		return errdefs.Invalidf("sandbox %s: no command to run: at least one argument is required", s.ID)
	}
	total := 0
	for _, kv := range s.Env {
		if k, _, ok := strings.Cut(kv, "="); !ok || k == "" {
			return errdefs.Invalidf("sandbox %s: environment entry %.80q must have the form KEY=value", s.ID, kv)
		}
	}
	for _, a := range slices.Concat(s.Args, s.Env) {
		if total += len(a) + 1; strings.ContainsRune(a, 0) {
			return errdefs.Invalidf("sandbox %s: argument or environment entry %.80q contains a zero byte", s.ID, a)
		}
	}
	if total > maxArgBytes {
		return errdefs.Invalidf("sandbox %s: arguments and environment have %d bytes, but the limit is %d", s.ID, total, maxArgBytes)
	}
	return nil
}

func (s Spec) checkMounts() error {
	if len(s.Mounts) > maxMounts {
		return errdefs.Invalidf("%d mounts exceed the limit of %d", len(s.Mounts), maxMounts)
	}
	seen := map[string]bool{}
	for _, m := range s.Mounts {
		if err := m.Check(); err != nil {
			return err
		}
		if seen[m.Path] {
			return errdefs.Invalidf("two mounts at %.80q: mount paths must be unique", m.Path)
		}
		seen[m.Path] = true
	}
	return nil
}

// Check returns ErrInvalid for a mount that no engine supports. It validates only the values and does not inspect the host.
func (m Mount) Check() error {
	if !filepath.IsAbs(m.Dir) {
		return errdefs.Invalidf("mount source %.80q must be an absolute path", m.Dir)
	}
	if m.Sub != "" && !filepath.IsLocal(m.Sub) {
		return errdefs.Invalidf("mount source %.80q must be below %s", m.Sub, m.Dir)
	}
	if !filepath.IsAbs(m.Path) || filepath.Clean(m.Path) != m.Path || m.Path == "/" || len(m.Path) > maxPath || strings.ContainsRune(m.Path, 0) {
		return errdefs.Invalidf("mount path %.80q must be an absolute path other than /, without repeated slashes or dot segments", m.Path)
	}
	for _, own := range []string{"/proc", "/sys", "/dev"} {
		if m.Path == own || strings.HasPrefix(m.Path, own+"/") {
			return errdefs.Invalidf("mount path %.80q: %s is reserved for the guest", m.Path, own)
		}
	}
	return nil
}

func (s Spec) checkLimits() error {
	switch l := s.Limits; {
	case l.MilliCPU <= 0 || l.MilliCPU > maxMilliCPU:
		return errdefs.Invalidf("sandbox %s: CPU limit of %d millicores must be between 1 and %d", s.ID, l.MilliCPU, maxMilliCPU)
	case l.MemoryBytes < minMemoryBytes:
		return errdefs.Invalidf("sandbox %s: memory limit of %s must be at least %s", s.ID, types.FormatBytes(l.MemoryBytes), types.FormatBytes(minMemoryBytes))
	case l.DiskBytes < minDiskBytes:
		return errdefs.Invalidf("sandbox %s: disk limit of %s must be at least %s", s.ID, types.FormatBytes(l.DiskBytes), types.FormatBytes(minDiskBytes))
	}
	return nil
}
