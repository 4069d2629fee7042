package volume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/beneath"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// hostDriver is the driver of an existing directory of the host. It only checks that the directory may be used, and does so for every use.
type hostDriver struct {
	types.HostDir

	manager *Manager
}

// open always fails, so that no code that copies, measures or adopts volumes reaches the directory. Manager.Source leads there.
func (d *hostDriver) open(_ context.Context, id types.VolumeID) (string, error) {
	return "", errdefs.Conflictf("volume %s is a host directory, which Cloister does not manage", id)
}

func (d *hostDriver) prepare(context.Context, types.VolumeID, int64, bool) error {
	_, _, err := d.locate()
	return err
}

func (*hostDriver) release(context.Context, types.VolumeID) error { return nil }

func (*hostDriver) remove(context.Context, types.VolumeID, bool) error { return nil }

func (d *hostDriver) probe(context.Context, *agentv1.ProbeStorageRequest) (*agentv1.ProbeStorageResponse, error) {
	_, fileSystem, err := d.locate()
	return &agentv1.ProbeStorageResponse{FileSystem: fileSystem}, err
}

// register records the volume if the node has its directory. It precedes every mount, so it does not rewrite a current record.
func (d *hostDriver) register(ctx context.Context, id types.VolumeID, spec storageSpec) error {
	if err := d.prepare(ctx, id, 0, true); err != nil {
		return err
	}
	if old, err := d.manager.readRecord(id); err == nil && maps.Equal(old.Parameters, spec.Parameters) {
		return nil
	}
	return d.manager.writeRecord(id, spec)
}

// locate returns the directory, and a description of its file system. Errors: ErrInvalid, ErrConflict if this node cannot offer it.
func (d *hostDriver) locate() (s Source, fileSystem string, err error) {
	if err := d.Check(); err != nil {
		return s, "", err
	}
	if s, err = d.split(); err != nil {
		return s, "", err
	}
	dir, err := beneath.Open(s.Dir, s.Sub)
	if err == nil { // statfs fails if a FUSE server has exited
		err = errors.Join(unix.Fstatfs(int(dir.Fd()), &unix.Statfs_t{}), dir.Close())
	}
	if err != nil {
		return s, "", errNotOpened("host directory "+d.Path, err)
	}
	if fileSystem, err = fileSystemOf(filepath.Join(s.Dir, s.Sub)); err == nil && d.FileSystem != "" && fileSystem != d.FileSystem {
		err = errdefs.Conflictf("host directory %s was offered on %s, but is on %s: mount its file system", d.Path, d.FileSystem, fileSystem)
	}
	return s, fileSystem, err
}

// split divides the path into the outermost of the allowed roots, which no guest can change, and the rest.
func (d *hostDriver) split() (s Source, err error) {
	cfg := &d.manager.cfg
	if d.Node != "" && d.Node != cfg.Node {
		return s, errdefs.Conflictf("host directory %s is offered only on node %s", d.Path, d.Node)
	}
	for _, root := range cfg.HostPaths {
		if root = filepath.Clean(root); types.WithinPath(d.Path, root) && (s.Dir == "" || len(root) < len(s.Dir)) {
			s.Dir = root
		}
	}
	if s.Dir == "" {
		return s, errdefs.Conflictf("host directory %s is not allowed: add it, or a directory above it, to the node's setting host-paths", d.Path)
	}
	s = Source{Dir: realPath(s.Dir), Sub: strings.TrimPrefix(d.Path[len(s.Dir):], "/"), Foreign: true, ReadOnly: d.ReadOnly}
	at := filepath.Join(s.Dir, s.Sub)
	for _, own := range append([]string{cfg.DataDir, cfg.Dir, cfg.Plugins, cfg.Secrets, cfg.Mounts}, cfg.Dirs...) {
		if own != "" && (at == "/" || types.WithinPath(at, realPath(own)) || types.WithinPath(realPath(own), at)) {
			return s, errdefs.Conflictf("host directory %s overlaps %s, which has Cloister's own data: choose another directory", d.Path, own)
		}
	}
	if s.HasOwner = d.Owner != ""; s.HasOwner {
		s.UID, s.GID, err = types.ParseOwner(d.Owner)
	}
	return s, err
}

// realPath resolves the symbolic links in the part of a path that exists.
func realPath(name string) string {
	name, _ = filepath.Abs(name) // fails only without a working directory
	if resolved, err := filepath.EvalSymlinks(name); err == nil || name == filepath.Dir(name) {
		return resolved
	}
	return filepath.Join(realPath(filepath.Dir(name)), filepath.Base(name))
}

// fileSystemOf returns the type and mount point of a directory's file system. It rejects a directory with other mounts below it: a sandbox
// would see the files that they cover, and the file API would enter them, although one can be the host's /proc.
func fileSystemOf(dir string) (string, error) {
	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return "", fmt.Errorf("list the host's mounts: %w", err)
	}
	nearest := &mountinfo.Info{}
	for _, m := range all {
		if strings.HasPrefix(m.Mountpoint, dir+"/") {
			return "", errdefs.Conflictf("host directory %s contains the mount point %s: offer the directories of each file system separately", dir, m.Mountpoint)
		}
		if (m.Mountpoint == "/" || types.WithinPath(dir, m.Mountpoint)) && len(m.Mountpoint) >= len(nearest.Mountpoint) {
			nearest = m
		}
	}
	return nearest.FSType + " at " + nearest.Mountpoint, nil
}
