package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/node/volume/backup"
	"github.com/cloister-dev/cloister/internal/node/volume/netfs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Config holds the settings of a Manager.
type Config struct {
	Node types.NodeID
	// Dir stores this host's local volumes and the storage records of the others. It is created on first use. If it is empty, volumes are
	// rejected.
	Dir string
	// Dirs are additional host directories that may store volumes. Plugins is the directory of executables for the exec driver.
	Dirs    []string
	Plugins string
	// HostPaths are the roots of the directories that may be offered as volumes. DataDir is never offered.
	HostPaths []string
	DataDir   string
	// Bucket stores the backups of volumes whose class uses it. It may be nil.
	Bucket backup.Store
	// Secrets is the directory with the secrets that storage classes refer to. Mounts is where remote file systems are mounted, and must be
	// outside Dir.
	Secrets, Mounts string
	// Free returns how many more bytes volumes may use on a directory's disk. Default: all free space.
	Free func(dir string) (int64, error)
	// Grow, if set, enlarges a directory's file system before a volume is allocated there.
	Grow func(dir string, bytes int64)
	// Growable, if set, returns by how many bytes Dir's file system can still grow. It takes them from DataDir's.
	Growable func() int64
	// Charge returns a context whose writes are admitted for a project, until done is called. Default: all are admitted.
	Charge func(ctx context.Context, project string) (inner context.Context, done func())
	Log    *slog.Logger
}

// Manager manages a node's volumes and serves the volume RPCs.
type Manager struct {
	cfg     Config
	servers *netfs.Mounts
	// poke signals that there are files to delete.
	poke chan struct{}
	// drop signals that there are backups to delete.
	drop    chan struct{}
	backups *backupScheduler
	gates   gates

	// mountMu is held while a disk is mounted, so that it is mounted once.
	mountMu sync.Mutex
	// allocMu is held while free space is checked and allocated, so that two volumes cannot get the same space.
	allocMu sync.Mutex

	mu sync.Mutex
	// pendingDelete has the directories with files to delete. mounts has the paths at which plugins have attached volumes.
	pendingDelete map[string]struct{}
	mounts        map[types.VolumeID]string
	// partials are the records of uploads that an earlier process did not finish.
	partials map[types.VolumeID][]string
}

// New returns a Manager for the volumes in the directory.
func New(cfg Config) *Manager {
	if cfg.Free == nil {
		cfg.Free = hoststat.FreeBytes
	}
	if cfg.Charge == nil {
		cfg.Charge = func(ctx context.Context, _ string) (context.Context, func()) { return ctx, func() {} }
	}
	k := &Manager{cfg: cfg, servers: netfs.New(cfg.Mounts), poke: make(chan struct{}, 1), drop: make(chan struct{}, 1), backups: newBackupScheduler(), mounts: make(map[types.VolumeID]string)}
	k.pendingDelete, k.partials = k.ownDirs(), findPartials(cfg.Dir)
	for dir := range k.pendingDelete {
		tidy(dir)
	}
	k.loadBackups()
	return k
}

const (
	// filesDir is the subdirectory of a volume that sandboxes see.
	filesDir = "files"
	// unfinished is a marker file next to it while the volume is being cloned or restored.
	unfinished = "unfinished"
	// Prefixes of directories that are being deleted, are being created, or belong to removed volumes whose class retains their files.
	removedPrefix = ".removed-"
	stagingPrefix = ".new-"
	keptPrefix    = "kept-"
	// openMode lets every user in a sandbox write to a new volume.
	openMode = 0o777
)

// Files returns the host directory with a volume's files. Errors: ErrNotFound.
func (k *Manager) Files(ctx context.Context, id types.VolumeID) (string, error) {
	d, err := k.recordedDriver(id)
	if err != nil {
		return "", err
	}
	files, err := d.open(ctx, id)
	if err == nil {
		k.dropPartials(ctx, id, files)
	}
	return files, err
}

func (k *Manager) unknown(id types.VolumeID) error {
	return errdefs.NotFoundf("volume %.80s is not on node %s", id, k.cfg.Node)
}

// PutVolume implements agent.v1.
func (k *Manager) PutVolume(ctx context.Context, req *agentv1.PutVolumeRequest) (*agentv1.PutVolumeResponse, error) {
	ctx, done := k.cfg.Charge(ctx, req.GetVolume().GetProject())
	defer done()
	if req.GetRecover() {
		at, err := k.recover(ctx, req.GetVolume())
		if err != nil {
			return nil, wire.ToConnectError(err)
		}
		k.writeLabel(ctx, req.GetVolume())
		return &agentv1.PutVolumeResponse{CopiedAt: timestamppb.New(at)}, nil
	}
	err := k.put(ctx, req.GetVolume(), req.GetMade())
	if err == nil && req.GetCopyOf() != "" {
		err = k.copyFiles(ctx, types.VolumeID(req.GetCopyOf()), req.GetVolume())
	}
	if err != nil {
		return nil, wire.ToConnectError(err)
	}
	k.writeLabel(ctx, req.GetVolume())
	return &agentv1.PutVolumeResponse{}, nil
}

func (k *Manager) put(ctx context.Context, v *agentv1.Volume, created bool) error {
	id := types.VolumeID(v.GetId())
	if !id.Valid() {
		return errdefs.Invalidf("volume id %.80q: expected an ID generated by a server", id)
	}
	d, err := k.driverOf(specOfVolume(v))
	if err != nil {
		return err
	}
	if host, ok := d.(*hostDriver); ok {
		return host.register(ctx, id, specOfVolume(v))
	}
	if err := k.writeRecord(id, specOfVolume(v)); err != nil { // first, so that whatever is created can be removed
		return err
	}
	c, common := d.(claimer)
	if common && created { // claim it before opening it, because another node may have owned it
		if err := c.claim(ctx, id, v.GetSole()); err != nil {
			return err
		}
	}
	if err := d.prepare(ctx, id, v.GetSizeBytes(), created); err != nil || !common || created {
		return err
	}
	return c.claim(ctx, id, v.GetSole())
}

// recover restores a volume whose node was lost. It returns ErrNotFound if there is no backup.
func (k *Manager) recover(ctx context.Context, v *agentv1.Volume) (time.Time, error) {
	id := types.VolumeID(v.GetId())
	if !id.Valid() {
		return time.Time{}, errdefs.Invalidf("volume id %.80q: expected an ID generated by a server", id)
	}
	d, err := k.driverOf(specOfVolume(v))
	if err != nil {
		return time.Time{}, err
	}
	c, ok := d.(*bucketDriver)
	if !ok {
		return time.Time{}, errdefs.Unsupportedf("volume %s has no copies to recover it from", id)
	}
	return c.recover(ctx, id, v.GetSizeBytes())
}

// RemoveVolume implements agent.v1.
func (k *Manager) RemoveVolume(ctx context.Context, req *agentv1.RemoveVolumeRequest) (*agentv1.RemoveVolumeResponse, error) {
	if err := k.remove(ctx, req); err != nil {
		return nil, wire.ToConnectError(fmt.Errorf("remove volume %.80s: %w", req.GetVolumeId(), err))
	}
	return &agentv1.RemoveVolumeResponse{}, nil
}

func (k *Manager) remove(ctx context.Context, req *agentv1.RemoveVolumeRequest) error {
	id := types.VolumeID(req.GetVolumeId())
	if !id.Valid() || k.cfg.Dir == "" {
		return nil
	}
	d, err := k.driverOf(specOf(req.GetVolume().GetStorage()))
	if err == nil {
		k.backups.forget(id)
		err = d.remove(ctx, id, req.GetVolume().GetStorage().GetKeep())
	}
	if err != nil {
		return err
	}
	return errors.Join(ignoreGone(os.Remove(k.recordFile(id))), ignoreGone(os.Remove(k.labelFile(id))), os.RemoveAll(k.retainedPath(nil, id)))
}

func ignoreGone(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// copyFiles clones a volume's files with their owners, times, links and attributes. It uses reflinks if the file system supports them.
func (k *Manager) copyFiles(ctx context.Context, from types.VolumeID, to *agentv1.Volume) error {
	source, err := k.Files(ctx, from)
	if err != nil {
		return err
	}
	target, err := k.Files(ctx, types.VolumeID(to.GetId()))
	if err != nil {
		return err
	}
	mark := filepath.Join(filepath.Dir(target), unfinished)
	if err := durable.Write(mark, nil, 0o600); err != nil {
		return fmt.Errorf("start copying the files: %w", err)
	}
	bytes, err := k.admitClone(ctx, from, source, target)
	if err != nil {
		return err
	}
	err = runTool(ctx, "cp", "-a", "--reflink=auto", "--sparse=auto", "--", source+"/.", target)
	switch {
	case err == nil:
		return errors.Join(diskclaim.From(ctx).Use(bytes), finish(target))
	case !strings.Contains(err.Error(), "No space left on device"):
		return fmt.Errorf("copy the files: %w", err)
	case to.GetSizeBytes() > 0:
		return errdefs.Invalidf("its files do not fit into %s: give the copy a larger size", types.FormatBytes(to.GetSizeBytes()))
	}
	return errdefs.Exhaustedf("the disk has no space for a copy of its files")
}

// ResizeVolume implements agent.v1.
func (k *Manager) ResizeVolume(ctx context.Context, req *agentv1.ResizeVolumeRequest) (*agentv1.ResizeVolumeResponse, error) {
	id := types.VolumeID(req.GetVolumeId())
	ctx, done := k.chargeOwner(ctx, id)
	defer done()
	d, err := k.recordedDriver(id)
	if r, ok := d.(resizer); ok && err == nil {
		err = r.resize(ctx, id, req.GetSizeBytes())
	} else if err == nil {
		var files string
		if files, err = d.open(ctx, id); err == nil {
			err = k.growDisk(ctx, filepath.Dir(files), req.GetSizeBytes())
		}
	}
	if err != nil {
		return nil, wire.ToConnectError(fmt.Errorf("resize volume: %w", err))
	}
	return &agentv1.ResizeVolumeResponse{}, nil
}

// ReleaseVolume implements agent.v1.
func (k *Manager) ReleaseVolume(ctx context.Context, req *agentv1.ReleaseVolumeRequest) (*agentv1.ReleaseVolumeResponse, error) {
	id := types.VolumeID(req.GetVolumeId())
	d, err := k.recordedDriver(id)
	if err == nil {
		err = d.release(ctx, id)
	}
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		return nil, wire.ToConnectError(fmt.Errorf("release volume %.80s: %w", id, err))
	}
	return &agentv1.ReleaseVolumeResponse{}, nil
}

// ProbeStorage implements agent.v1.
func (k *Manager) ProbeStorage(ctx context.Context, req *agentv1.ProbeStorageRequest) (*agentv1.ProbeStorageResponse, error) {
	d, err := k.driverOf(specOf(req.GetStorage()))
	if err != nil {
		return nil, wire.ToConnectError(err)
	}
	resp, err := d.probe(ctx, req)
	if err != nil {
		return nil, wire.ToConnectError(err)
	}
	return resp, nil
}

func (k *Manager) attached(id types.VolumeID) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mounts[id]
}

// attach records where a volume is attached. An empty dir means that it is detached.
func (k *Manager) attach(id types.VolumeID, dir string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mounts[id] = dir; dir == "" {
		delete(k.mounts, id)
	}
}

// tidyEvery is how often idle mounts are unmounted.
const tidyEvery = time.Minute

// sweepLater schedules the deletion of the removed volumes in a directory.
func (k *Manager) sweepLater(dir string) {
	k.mu.Lock()
	k.pendingDelete[dir] = struct{}{}
	k.mu.Unlock()
	select {
	case k.poke <- struct{}{}:
	default:
	}
}

// RunVolumes deletes removed volumes, including those of an earlier process, and runs backups until ctx is done.
func (k *Manager) RunVolumes(ctx context.Context) {
	var copying sync.WaitGroup
	defer copying.Wait()
	copying.Go(func() { k.runBackups(ctx) })
	copying.Go(func() { k.sweepPartials(ctx) })
	tidy := time.NewTicker(tidyEvery)
	defer tidy.Stop()
	for {
		k.sweep(ctx)
		select {
		case <-ctx.Done():
			return
		case <-k.poke:
		case <-tidy.C:
			k.servers.UnmountIdle(ctx)
		}
	}
}

func (k *Manager) sweep(ctx context.Context) {
	k.mu.Lock()
	dirs := slices.Collect(maps.Keys(k.pendingDelete))
	clear(k.pendingDelete)
	k.mu.Unlock()
	for _, dir := range dirs {
		if dir != "" {
			k.empty(ctx, dir)
		}
	}
}

// empty deletes the removed volumes in a directory.
func (k *Manager) empty(ctx context.Context, dir string) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if id, ok := strings.CutPrefix(e.Name(), removedPrefix); ok && ctx.Err() == nil { // delete the record first, so that the volume is known to be removed
			err = errors.Join(err, ignoreGone(os.Remove(k.recordFile(types.VolumeID(id)))), os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	if ignoreGone(err) != nil {
		k.cfg.Log.WarnContext(ctx, "removed volumes not deleted", slog.String("dir", dir), slog.Any("err", err))
	}
}
