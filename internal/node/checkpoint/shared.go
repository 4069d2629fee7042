package checkpoint

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// MustCopyFor reports whether a project's sandboxes must not access the checkpoint's shared files. All but the newest of them are from
// earlier saves, and still have what the saved sandbox has erased since.
func (m *Manifest) MustCopyFor(project types.Project) bool {
	return len(m.SharedBytes) > 1 && m.Project != project.String()
}

// trusts reports whether m may use the shared files of another checkpoint. Only its name identifies such a file, and a dedicated node of
// another project knows the names of a public template.
func (m *Manifest) trusts(other *Manifest) bool {
	return !other.Unconfirmed && other.Project == m.Project || slices.Contains(m.Ancestors, other.ID)
}

// measureShared returns the disk usage of each shared file in a directory.
func measureShared(dir string, files map[string]int64) (usage map[string]int64, err error) {
	for name := range files {
		if !engine.IsShared(name) {
			continue
		}
		var st syscall.Stat_t
		if err := syscall.Stat(filepath.Join(dir, name), &st); err != nil {
			return nil, err
		}
		if usage == nil {
			usage = make(map[string]int64)
		}
		usage[name] = st.Blocks * blockSize
	}
	return usage, nil
}

// linkShared links the shared files that other checkpoints on this node have, and returns their disk usage. It skips those that it cannot
// link, which the import then receives.
func (im *Import) linkShared(wanted *Manifest) (bytes int64) {
	if len(wanted.SharedBytes) == 0 {
		return 0
	}
	for _, m := range im.store.List() {
		for name, usage := range m.SharedBytes {
			if wanted.trusts(&m) && wanted.Files[name] == m.Files[name] &&
				os.Link(filepath.Join(im.store.path(m.ID), stateDir, name), filepath.Join(im.path(), stateDir, name)) == nil {
				bytes += usage
			}
		}
	}
	return bytes
}

// HoldShared pins a checkpoint that has a shared file for user. It returns nil if there is none.
func (s *Store) HoldShared(user *Manifest, name string) *Held {
	for _, m := range s.List() {
		if _, ok := m.SharedBytes[name]; !ok || !user.trusts(&m) {
			continue
		}
		if h, err := s.Hold(m.ID); err == nil {
			return h
		}
	}
	return nil
}
