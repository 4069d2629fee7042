package volume

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// ListVolumes implements agent.v1. It reads only the node's own directory, so a storage server cannot block it.
func (k *Manager) ListVolumes(context.Context, *agentv1.ListVolumesRequest) (*agentv1.ListVolumesResponse, error) {
	entries, err := os.ReadDir(k.cfg.Dir)
	if ignoreGone(err) != nil {
		return nil, fmt.Errorf("list volumes: %w", err)
	}
	out, seen := &agentv1.ListVolumesResponse{}, map[types.VolumeID]bool{}
	for _, e := range entries {
		id := types.VolumeID(strings.TrimSuffix(e.Name(), ".json"))
		if !id.Valid() || seen[id] || exists(filepath.Join(k.cfg.Dir, string(id), unfinished)) {
			continue
		}
		seen[id] = true
		spec, err := k.readRecord(id)
		if err != nil {
			return nil, err
		}
		v := &agentv1.Volume{
			Id: string(id), SizeBytes: spec.SizeBytes, Sole: !spec.Shared, Generation: spec.Generation,
			Storage: &agentv1.Storage{Driver: string(cmp.Or(spec.Driver, types.StorageLocal)), Parameters: spec.Parameters, Keep: spec.Reclaim == types.ReclaimKeep},
		}
		if text, err := os.ReadFile(k.labelFile(id)); err == nil { // missing for volumes from before 0.3
			v.Project, v.Name, _ = strings.Cut(string(text), "/")
		}
		if spec.InDisk {
			v.Storage.Driver += types.InDiskSuffix
		}
		if disk, err := os.Stat(filepath.Join(k.cfg.Dir, string(id), diskFile)); err == nil {
			v.SizeBytes = disk.Size()
		}
		out.Volumes = append(out.Volumes, v)
	}
	return out, nil
}

// labelFile returns the path of the file that has a volume's PROJECT/NAME.
func (k *Manager) labelFile(id types.VolumeID) string {
	return filepath.Join(k.cfg.Dir, string(id)+".name")
}

// writeLabel stores a volume's project and name for ListVolumes. The volume works without them, so it only logs an error.
func (k *Manager) writeLabel(ctx context.Context, v *agentv1.Volume) {
	path, label := k.labelFile(types.VolumeID(v.GetId())), v.GetProject()+"/"+v.GetName()
	if text, _ := os.ReadFile(path); v.GetName() == "" || string(text) == label { //nolint:gosec // the ID was validated
		return
	}
	if err := durable.Write(path, []byte(label), 0o600); err != nil {
		k.cfg.Log.WarnContext(ctx, "volume name not stored on the node", slog.String("volume_id", v.GetId()), slog.Any("err", err))
	}
}
