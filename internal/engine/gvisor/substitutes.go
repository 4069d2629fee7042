package gvisor

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mounts"
	"github.com/cloister-dev/cloister/internal/lib/beneath"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// OpenFiles implements engine.Reopener.
func (*Engine) OpenFiles(checkpoint string, m engine.Mount) (files []engine.OpenFile, err error) {
	saved, err := readManifest(checkpoint)
	return slices.SortedFunc(maps.Values(saved.openIn(&m)), func(a, b engine.OpenFile) int { return strings.Compare(a.Path, b.Path) }), err
}

// openIn returns what the guest has open in a mount, with all parent directories, by their names in the mount.
func (m manifest) openIn(mount *engine.Mount) map[string]engine.OpenFile {
	all := map[string]engine.OpenFile{}
	for i, f := range slices.Concat(m.OpenDirs, m.OpenFiles) {
		if f.Mount != mount.Path || !filepath.IsLocal(f.Name) || len(f.Name) > syscall.PathMax { // the sentry is not trusted
			continue
		}
		one := engine.OpenFile{Dir: i < len(m.OpenDirs), Inode: f.Inode, Born: f.Born}
		for name := path.Clean(f.Name); name != "." && all[name].Path == ""; name = path.Dir(name) {
			one.Path = path.Join(mount.Sub, name)
			all[name], one = one, engine.OpenFile{Dir: true}
		}
	}
	return all
}

// substitutes stand in for the deleted and replaced files of one mount during a restore.
type substitutes struct {
	mount *engine.Mount
	root  *os.Root
	token string
	// placed maps a name in the mount to the path of its substitute.
	placed map[string]string
}

// prepareOpenFiles places a substitute for each open file that has a retained copy. It returns ErrMountChanged if another one was replaced.
func (s *startOp) prepareOpenFiles() error {
	rest := slices.Clone(s.from.OpenFiles)
	for i := range s.spec.Mounts {
		m := &s.spec.Mounts[i]
		open := s.from.openIn(m)
		maps.DeleteFunc(open, func(_ string, f engine.OpenFile) bool {
			_, err := os.Stat(filepath.Join(m.Retained, f.Key()))
			return m.Retained == "" || err != nil
		})
		if len(open) == 0 {
			continue
		}
		root, err := openMount(m)
		if err != nil {
			return err
		}
		in := &substitutes{mount: m, root: root, token: string(s.spec.ID) + m.Path, placed: map[string]string{}}
		s.substitutes = append(s.substitutes, in)
		for _, name := range slices.Sorted(maps.Keys(open)) { // parents first
			if err := in.place(name, open[name]); err != nil {
				return fmt.Errorf("%w: %q, which the sandbox has open, was deleted or replaced, and its old content cannot be provided: %w", engine.ErrMountChanged, m.Path+"/"+name, err)
			}
		}
		rest = slices.DeleteFunc(rest, func(f mounts.OpenFile) bool { return f.Mount == m.Path && in.placed[f.Name] != "" })
	}
	return checkOpenFiles(&s.spec, rest)
}

func openMount(m *engine.Mount) (*os.Root, error) {
	if m.Sub == "" {
		return os.OpenRoot(m.Dir)
	}
	dir, err := beneath.Open(m.Dir, m.Sub)
	if err != nil {
		return nil, err
	}
	defer func() { _ = dir.Close() }() // only a path
	return os.OpenRoot(beneath.Path(dir))
}

// intact reports whether a name still leads to the guest's file, as after a failed request, or to a directory again.
func (in *substitutes) intact(name string, f engine.OpenFile) bool {
	info, err := in.root.Lstat(name)
	if err != nil || f.Dir {
		return err == nil && info.IsDir()
	}
	replaced, err := mounts.OpenFile{Name: f.Path, Inode: f.Inode, Born: f.Born}.Replaced(in.mount.Dir)
	return err == nil && !replaced
}

func (in *substitutes) place(name string, f engine.OpenFile) error {
	parent, substituted := in.placed[path.Dir(name)]
	if !substituted {
		if parent = path.Dir(name); in.intact(name, f) {
			return nil
		}
	}
	at := path.Join(parent, mounts.SubstituteName(in.token, path.Base(name)))
	if err := in.root.RemoveAll(at); err != nil { // a crash may have left it
		return err
	}
	if in.placed[name] = at; f.Dir {
		return in.root.Mkdir(at, 0o755)
	}
	from, err := os.Open(filepath.Join(in.mount.Retained, f.Key()))
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }() // read-only
	var st syscall.Stat_t
	if err := syscall.Fstat(int(from.Fd()), &st); err != nil {
		return err
	}
	to, err := in.root.OpenFile(at, os.O_RDWR|os.O_CREATE|os.O_EXCL, fileMode)
	if err != nil {
		return err
	}
	_, err = sparse.Clone(to, from)
	_ = to.Chown(int(st.Uid), int(st.Gid)) // some file systems have no owners
	return errors.Join(err, to.Chmod(os.FileMode(st.Mode).Perm()), to.Close())
}

// removeSubstitutes deletes their names. A restored guest has them open.
func (s *startOp) removeSubstitutes() {
	for _, in := range s.substitutes {
		for _, at := range in.placed {
			_ = in.root.RemoveAll(at) // on NFS, a directory stays while the guest uses a file in it
		}
		_ = in.root.Close() // only used for lookups
	}
}
