package servertest

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// PutVolume implements agent.v1.
func (n *Node) PutVolume(_ context.Context, req *agentv1.PutVolumeRequest) (*agentv1.PutVolumeResponse, error) {
	if err := n.checkHostDir(req.GetVolume().GetStorage()); err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return nil, n.err
	}
	if req.GetCopyOf() != "" && n.whileCopying != nil {
		n.mu.Unlock()
		n.whileCopying()
		n.mu.Lock()
	}
	n.volumes[req.GetVolume().GetId()] = true
	return &agentv1.PutVolumeResponse{CopiedAt: timestamppb.Now()}, nil
}

// WhileCopying has something happen each time that the node copies a volume.
func (n *Node) WhileCopying(do func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.whileCopying = do
}

// VolumeCount returns how many volumes the node has.
func (n *Node) VolumeCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.volumes)
}

// RemoveVolume implements agent.v1.
func (n *Node) RemoveVolume(_ context.Context, req *agentv1.RemoveVolumeRequest) (*agentv1.RemoveVolumeResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return nil, n.err
	}
	delete(n.volumes, req.GetVolumeId())
	return &agentv1.RemoveVolumeResponse{}, nil
}

// HasVolume reports whether the node has a volume.
func (n *Node) HasVolume(id types.VolumeID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.volumes[string(id)]
}

// ReleaseVolume implements agent.v1.
func (n *Node) ReleaseVolume(_ context.Context, req *agentv1.ReleaseVolumeRequest) (*agentv1.ReleaseVolumeResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return nil, n.err
	}
	delete(n.volumes, req.GetVolumeId())
	return &agentv1.ReleaseVolumeResponse{}, nil
}

// ProbeStorage implements agent.v1. A node that was told to fail says why.
func (n *Node) ProbeStorage(_ context.Context, req *agentv1.ProbeStorageRequest) (*agentv1.ProbeStorageResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return nil, n.err
	}
	return &agentv1.ProbeStorageResponse{BytesPerSecond: 100 << 20}, n.checkHostDir(req.GetStorage())
}

// ResizeVolume implements agent.v1.
func (n *Node) ResizeVolume(context.Context, *agentv1.ResizeVolumeRequest) (*agentv1.ResizeVolumeResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &agentv1.ResizeVolumeResponse{}, n.err
}

// ListVolumes implements agent.v1.
func (n *Node) ListVolumes(context.Context, *agentv1.ListVolumesRequest) (*agentv1.ListVolumesResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := &agentv1.ListVolumesResponse{}
	for id := range n.volumes {
		out.Volumes = append(out.Volumes, &agentv1.Volume{Id: id, Sole: true, Storage: &agentv1.Storage{Driver: string(types.StorageLocal)}})
	}
	return out, n.err
}

// GrowVolumes changes the size of each volume's files.
func (n *Node) GrowVolumes(bytes int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.volumeGrowth += bytes
}

// MeasureVolume implements agent.v1. Every volume starts with 1 GiB of files.
func (n *Node) MeasureVolume(context.Context, *agentv1.MeasureVolumeRequest) (*agentv1.MeasureVolumeResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &agentv1.MeasureVolumeResponse{UsedBytes: 1<<30 + n.volumeGrowth}, n.err
}
