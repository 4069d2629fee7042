package servertest

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Volumes implements volumes.Records.
func (r *Records) Volumes() []types.Volume {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.volumes), func(a, b types.Volume) int {
		return cmp.Or(cmp.Compare(a.Project, b.Project), cmp.Compare(a.Name, b.Name))
	})
}

// VolumeNamed implements volumes.Records.
func (r *Records) VolumeNamed(p types.Project, name string) (types.Volume, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	v, ok := r.volumes[p.NameKey(name)]
	return v, ok
}

// VolumeOf implements volumes.Records.
func (r *Records) VolumeOf(id types.VolumeID) (types.Volume, bool) {
	for _, v := range r.Volumes() {
		if v.ID == id {
			return v, true
		}
	}
	return types.Volume{}, false
}

// CreateVolume implements volumes.Records.
func (r *Records) CreateVolume(_ context.Context, v types.Volume) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, taken := r.volumes[v.Project.NameKey(v.Name)]; taken {
		return errdefs.Conflictf("volume %s exists already", v.Name)
	}
	r.volumes[v.Project.NameKey(v.Name)] = v
	return nil
}

// UpdateVolume implements volumes.Records.
func (r *Records) UpdateVolume(_ context.Context, v types.Volume, change func(*types.Volume) error) (types.Volume, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, ok := r.volumes[v.Project.NameKey(v.Name)]
	if !ok || next.ID != v.ID {
		return next, errdefs.NotFoundf("volume %s does not exist", v.Name)
	}
	if err := change(&next); err != nil {
		return next, err
	}
	r.volumes[v.Project.NameKey(v.Name)] = next
	return next, nil
}

// DeleteVolume implements volumes.Records.
func (r *Records) DeleteVolume(_ context.Context, v types.Volume) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.volumes, v.Project.NameKey(v.Name))
	return nil
}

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

// StorageClasses implements volumes.Records.
func (r *Records) StorageClasses(context.Context) ([]types.StorageClass, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.classes), func(a, b types.StorageClass) int { return cmp.Compare(a.Name, b.Name) }), nil
}

// CreateStorageClass implements volumes.Records.
func (r *Records) CreateStorageClass(_ context.Context, c types.StorageClass) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.classes[c.Name] = c
	return nil
}

// DeleteStorageClass implements volumes.Records.
func (r *Records) DeleteStorageClass(_ context.Context, name string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.classes, name)
	return nil
}

// DefaultStorageClass implements volumes.Records.
func (r *Records) DefaultStorageClass(context.Context) (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.class, nil
}

// SetDefaultStorageClass implements volumes.Records.
func (r *Records) SetDefaultStorageClass(_ context.Context, name string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.class = name
	return nil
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
