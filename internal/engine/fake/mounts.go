package fake

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Mount implements engine.Mounter.
func (e *Engine) Mount(ctx context.Context, id types.SandboxID, m engine.Mount) error {
	if err := m.Check(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	h := e.host
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.guests[id]
	switch {
	case g == nil || !g.running():
		return engine.NotRunning(id)
	case slices.Contains(g.paths(), m.Path):
		return errdefs.Conflictf("sandbox %s already has a mount at %s", id, m.Path)
	}
	if err := checkDirs([]engine.Mount{m}); err != nil {
		return err
	}
	g.spec.Mounts = append(slices.Clone(g.spec.Mounts), m)
	return nil
}

// Unmount implements engine.Unmounter.
func (e *Engine) Unmount(_ context.Context, id types.SandboxID, path string) error {
	h := e.host
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.guests[id]
	if g == nil || !g.running() {
		return engine.NotRunning(id)
	}
	g.spec.Mounts = slices.DeleteFunc(slices.Clone(g.spec.Mounts), func(m engine.Mount) bool { return m.Path == path })
	return nil
}

// checkDirs checks that the mounts' directories exist on disk.
func checkDirs(list []engine.Mount) error {
	for _, m := range list {
		if st, err := os.Stat(m.Dir); err != nil || !st.IsDir() {
			return errdefs.Invalidf("%s, to be mounted at %s, is not a directory", m.Dir, m.Path)
		}
	}
	return nil
}

// paths returns the guest's mount paths.
func (g *guest) paths() []string {
	var out []string
	for _, m := range g.spec.Mounts {
		out = append(out, m.Path)
	}
	return out
}

// WriteFile simulates a guest that writes a file in one of its mounts. It writes to the real directory.
func (h *Host) WriteFile(id types.SandboxID, path, text string) error {
	m, real, err := h.resolve(id, path)
	if err != nil {
		return err
	}
	if m.ReadOnly {
		return unix.EROFS
	}
	return os.WriteFile(real, []byte(text), fileMode)
}

// ReadFile returns what a guest reads from a file below one of its mounts.
func (h *Host) ReadFile(id types.SandboxID, path string) (string, error) {
	_, real, err := h.resolve(id, path)
	if err != nil {
		return "", err
	}
	raw, err := os.ReadFile(real) //nolint:gosec // a test's own path
	return string(raw), err
}

// resolve maps a path in a guest to its mount and its path on disk.
func (h *Host) resolve(id types.SandboxID, path string) (m engine.Mount, real string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.guests[id]
	if g == nil || !g.running() {
		return m, "", engine.NotRunning(id)
	}
	deepest := 0
	for _, one := range g.spec.Mounts {
		if rest, below := strings.CutPrefix(path, one.Path+"/"); below && len(one.Path) > deepest {
			m, real, deepest = one, filepath.Join(one.Dir, one.Sub, rest), len(one.Path)
		}
	}
	if deepest == 0 {
		return m, "", os.ErrNotExist
	}
	return m, real, nil
}
