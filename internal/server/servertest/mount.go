package servertest

import (
	"context"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// MountVolume implements agent.v1.
func (n *Node) MountVolume(_ context.Context, req *agentv1.MountVolumeRequest) (*agentv1.MountVolumeResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(b.GetVolumes(), func(m *agentv1.VolumeMount) bool { return m.GetPath() == req.GetMount().GetPath() }) {
		b.Volumes = append(slices.Clone(b.GetVolumes()), req.GetMount())
		b.Generation++
		n.note(b, "mounts_set")
	}
	return &agentv1.MountVolumeResponse{Sandbox: copyOf(b)}, nil
}

// UnmountVolume implements agent.v1.
func (n *Node) UnmountVolume(_ context.Context, req *agentv1.UnmountVolumeRequest) (*agentv1.UnmountVolumeResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	b.Volumes = slices.DeleteFunc(slices.Clone(b.GetVolumes()), func(m *agentv1.VolumeMount) bool { return m.GetPath() == req.GetPath() })
	b.Generation++
	n.note(b, "mounts_set")
	return &agentv1.UnmountVolumeResponse{Sandbox: copyOf(b)}, nil
}

func (n *Node) checkHostDir(s *agentv1.Storage) error {
	if s.GetDriver() == string(types.StorageHost) && n.NoHostDirs.Load() {
		return wire.ToConnectError(errdefs.Conflictf("the host directory does not exist"))
	}
	return nil
}
