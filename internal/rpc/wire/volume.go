package wire

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// MountsFromWire decodes a sandbox's volume mounts.
func MountsFromWire(w []*agentv1.VolumeMount) []types.VolumeMount {
	if len(w) == 0 {
		return nil
	}
	out := make([]types.VolumeMount, 0, len(w))
	for _, m := range w {
		out = append(out, types.VolumeMount{
			Volume: types.VolumeID(m.GetVolumeId()), Name: m.GetName(), Path: m.GetPath(), ReadOnly: m.GetReadOnly(), Shared: m.GetShared(), SubPath: m.GetSubPath(),
		})
	}
	return out
}

// MountsToWire encodes a sandbox's volume mounts.
func MountsToWire(all []types.VolumeMount) []*agentv1.VolumeMount {
	if len(all) == 0 {
		return nil
	}
	out := make([]*agentv1.VolumeMount, 0, len(all))
	for _, m := range all {
		out = append(out, &agentv1.VolumeMount{VolumeId: string(m.Volume), Name: m.Name, Path: m.Path, ReadOnly: m.ReadOnly, Shared: m.Shared, SubPath: m.SubPath})
	}
	return out
}
