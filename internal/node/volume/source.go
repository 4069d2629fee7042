package volume

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/beneath"
)

// Source is where a directory of a volume is on the host: at Sub below Dir. Guests may control Sub, so open it with package beneath.
type Source struct {
	Dir, Sub string
	// Retained is the directory for engine.Mount.Retained.
	Retained string
	// Foreign means that the volume is a host directory. Only such a volume is ReadOnly, or HasOwner: a UID and GID to show in sandboxes.
	Foreign, ReadOnly, HasOwner bool
	UID, GID                    uint32
}

// Source locates a subpath of a volume, or its top if subPath is empty. With create, it creates a missing subpath in a writable volume.
// Errors: ErrNotFound for the volume, ErrInvalid, ErrConflict if the directory cannot be used.
func (k *Manager) Source(ctx context.Context, id types.VolumeID, subPath string, create bool) (s Source, err error) {
	if subPath, err = types.CleanSubPath(subPath); err != nil {
		return s, err
	}
	d, err := k.recordedDriver(id)
	if host, ok := d.(*hostDriver); ok {
		s, _, err = host.locate()
	} else if err == nil {
		s.Dir, err = k.Files(ctx, id)
	}
	if s.Retained = k.retainedPath(d, id); err != nil || subPath == "" {
		return s, err
	}
	for name := range strings.SplitSeq(subPath, "/") {
		if create && !s.ReadOnly {
			if err := s.mkdir(name); err != nil {
				return s, errNotOpened("subpath "+subPath, err)
			}
		}
		s.Sub = path.Join(s.Sub, name)
	}
	dir, err := beneath.Open(s.Dir, s.Sub)
	if err != nil {
		return s, errNotOpened("subpath "+subPath, err)
	}
	return s, dir.Close()
}

// SubOf returns the Sub of a Source without attaching the volume, which could take it from another node.
func (k *Manager) SubOf(id types.VolumeID, subPath string) (string, error) {
	var s Source
	d, err := k.recordedDriver(id)
	if host, ok := d.(*hostDriver); ok {
		s, _, err = host.locate()
	}
	subPath, invalid := types.CleanSubPath(subPath)
	return path.Join(s.Sub, subPath), errors.Join(err, invalid)
}

// mkdir creates a directory in the source as an upload would, unless the name exists.
func (s Source) mkdir(name string) error {
	return s.inRoot(func(root *os.Root) error {
		if _, err := root.Lstat(name); err == nil {
			return nil
		}
		return errors.Join((&request{root: root, name: name, foreign: s.Foreign}).makeOne(), flushDir(root, "."))
	})
}

// inRoot opens the source for the duration of do.
func (s Source) inRoot(do func(*os.Root) error) error {
	name := s.Dir
	if s.Sub != "" {
		dir, err := beneath.Open(s.Dir, s.Sub)
		if err != nil {
			return err
		}
		defer func() { _ = dir.Close() }() // only a path
		name = beneath.Path(dir)
	}
	root, err := os.OpenRoot(name)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // only used for lookups
	return do(root)
}

// errNotOpened explains an error of beneath.Open, without the host's path.
func errNotOpened(what string, err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err
	}
	switch {
	case errors.Is(err, unix.ELOOP):
		return errdefs.Conflictf("%s contains a symbolic link: expected only directories", what)
	case errors.Is(err, unix.ENOSYS):
		return errdefs.Conflictf("%s needs a node with Linux 5.6 or later", what)
	case errors.Is(err, unix.ENOENT):
		return errdefs.Conflictf("%s does not exist", what)
	}
	return errdefs.Conflictf("%s: %v", what, err)
}
