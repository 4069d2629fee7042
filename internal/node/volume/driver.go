package volume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// driver is one way of storing volumes. Its methods are idempotent.
type driver interface {
	// prepare creates a volume or, if it already exists, makes its files accessible on this node.
	prepare(ctx context.Context, id types.VolumeID, size int64, made bool) error
	// open returns the directory with the files. Errors: ErrNotFound.
	open(ctx context.Context, id types.VolumeID) (string, error)
	// release detaches a volume that is moving to another node.
	release(ctx context.Context, id types.VolumeID) error
	remove(ctx context.Context, id types.VolumeID, keep bool) error
	probe(ctx context.Context, req *agentv1.ProbeStorageRequest) (*agentv1.ProbeStorageResponse, error)
}

// resizer is a driver with its own way of growing a volume.
type resizer interface {
	resize(ctx context.Context, id types.VolumeID, size int64) error
}

// storageSpec is the storage configuration of a volume.
type storageSpec struct {
	Driver     types.StorageDriver `json:"driver,omitempty"`
	Parameters map[string]string   `json:"parameters,omitempty"`
	// Generation and CopyKey are for the backups in the bucket.
	Generation int64  `json:"generation,omitempty"`
	CopyKey    []byte `json:"copy_key,omitempty"`
	// Reclaim is what happens to its files when the host is purged.
	Reclaim string `json:"reclaim,omitempty"`
	// Shared means that other nodes write to its files concurrently.
	Shared bool `json:"everywhere,omitempty"`
	// InDisk means that its files are in a disk image that moves between nodes.
	InDisk bool `json:"in_disk,omitempty"`
	// SizeBytes is the size limit when the node last attached it, for a server that has lost the volume's record.
	SizeBytes int64 `json:"size_bytes,omitempty"`
}

func specOf(s *agentv1.Storage) storageSpec {
	driver, inDisk := strings.CutSuffix(s.GetDriver(), types.InDiskSuffix)
	return storageSpec{Driver: types.StorageDriver(driver), Parameters: s.GetParameters(), InDisk: inDisk}
}

func specOfVolume(v *agentv1.Volume) storageSpec {
	h := specOf(v.GetStorage())
	h.Shared, h.SizeBytes = !v.GetSole(), v.GetSizeBytes()
	if h.Reclaim = types.ReclaimDelete; v.GetStorage().GetKeep() {
		h.Reclaim = types.ReclaimKeep
	}
	if h.Driver == types.StorageBucket {
		h.Generation, h.CopyKey = v.GetGeneration(), v.GetCopyKey()
	}
	return h
}

// driverOf returns the driver of a storage class. It returns ErrDenied if this host's settings do not allow it.
func (k *Manager) driverOf(h storageSpec) (driver, error) {
	if k.cfg.Dir == "" {
		return nil, errdefs.Unsupportedf("node %s does not store volumes", k.cfg.Node)
	}
	switch dir := h.Parameters["dir"]; {
	case h.Driver == types.StorageHost:
		return &hostDriver{manager: k, HostDir: types.HostDirOf(h.Parameters)}, nil
	case h.Driver == types.StorageExec:
		return k.plugin(h)
	case h.Driver == types.StorageBucket:
		return k.newBucketDriver(h)
	case h.Driver == types.StorageNFS, h.Driver == types.StorageCeph, h.Driver == types.StorageGluster:
		return k.remote(h)
	case h.Driver != "" && h.Driver != types.StorageLocal && h.Driver != types.StoragePath:
		return nil, errdefs.Unsupportedf("node %s runs an older version without the storage driver %.40q: upgrade it", k.cfg.Node, h.Driver)
	case dir == "":
		return &directory{manager: k, dir: k.cfg.Dir, own: true}, nil
	default:
		d, err := k.allowed(dir, h.Driver == types.StoragePath)
		if err != nil { // avoids returning a typed nil
			return nil, err
		}
		if h.InDisk {
			return &sharedDiskDriver{sharedDriver: d, dir: d}, nil
		}
		return d, nil
	}
}

// allowed returns the driver for a host directory, if the settings allow that directory.
func (k *Manager) allowed(dir string, common bool) (*directory, error) {
	dir = filepath.Clean(dir)
	if !slices.ContainsFunc(k.cfg.Dirs, func(of string) bool { return types.WithinPath(dir, filepath.Clean(of)) }) {
		return nil, errdefs.Deniedf("directory %s is not allowed for volumes on this host: add it to the setting storage-dirs", dir)
	}
	return &directory{manager: k, dir: dir, shared: common}, nil
}

// recordFile returns the path of the storage record of a volume outside the node's own directory.
func (k *Manager) recordFile(id types.VolumeID) string {
	return filepath.Join(k.cfg.Dir, string(id)+".json")
}

// Drivers returns the drivers of a node's volumes, except for those in its own directory.
func Drivers(dir string) []types.StorageDriver {
	notes, _ := filepath.Glob(filepath.Join(dir, "*.json")) // fails only for a bad pattern
	var out []types.StorageDriver
	for _, name := range notes {
		var h storageSpec
		if text, err := os.ReadFile(name); err == nil && json.Unmarshal(text, &h) == nil { //nolint:gosec // our own directory
			out = append(out, h.Driver)
		}
	}
	return out
}

func (k *Manager) writeRecord(id types.VolumeID, h storageSpec) error {
	if (h.Driver == "" || h.Driver == types.StorageLocal) && h.Parameters["dir"] == "" {
		return nil
	}
	text, err := json.Marshal(h)
	if err == nil {
		err = os.MkdirAll(k.cfg.Dir, 0o700)
	}
	if err == nil {
		err = durable.Write(k.recordFile(id), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the storage of volume %s: %w", id, err)
	}
	return nil
}

// recordedDriver returns the driver that this node has recorded for a volume.
func (k *Manager) recordedDriver(id types.VolumeID) (driver, error) {
	h, err := k.readRecord(id)
	if err != nil {
		return nil, err
	}
	return k.driverOf(h)
}

// readRecord reads a volume's storage record. A volume without one is in the node's own directory.
func (k *Manager) readRecord(id types.VolumeID) (h storageSpec, err error) {
	if !id.Valid() || k.cfg.Dir == "" {
		return h, k.unknown(id)
	}
	text, err := os.ReadFile(k.recordFile(id))
	if err == nil {
		err = json.Unmarshal(text, &h)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return h, fmt.Errorf("read the storage record of volume %s: %w", id, err)
	}
	return h, nil
}
