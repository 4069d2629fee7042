package checkpoint

import (
	"os"
	"path/filepath"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// MustCopyFor reports whether a project's sandboxes must not access the checkpoint's shared files. All but the newest of them are from
// earlier saves, and still have what the saved sandbox has erased since.
func (m *Manifest) MustCopyFor(project types.Project) bool {
	return len(m.SharedBytes) > 1 && m.Project != project.String()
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
			if wanted.Files[name] == m.Files[name] && os.Link(filepath.Join(im.store.path(m.ID), stateDir, name), filepath.Join(im.path(), stateDir, name)) == nil {
				bytes += usage
			}
		}
	}
	return bytes
}

// HoldShared pins a checkpoint that has a shared file. It returns nil if there is none.
func (s *Store) HoldShared(name string) *Held {
	for _, m := range s.List() {
		if _, ok := m.SharedBytes[name]; !ok {
			continue
		}
		if h, err := s.Hold(m.ID); err == nil {
			return h
		}
	}
	return nil
}
