package volumes

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// WithMetadata adds the mounts in a sandbox's metadata to the requested ones. An entry replaces a plain request for the same volume and
// path, which is all that the E2B SDKs can send. Errors: ErrInvalid.
func WithMetadata(wanted []MountRequest, metadata map[string]string) ([]MountRequest, error) {
	if metadata[types.KeyMounts] == "" {
		return wanted, nil
	}
	wanted = slices.Clone(wanted)
	var added []MountRequest
	for text := range strings.SplitSeq(metadata[types.KeyMounts], ",") {
		m, err := types.ParseMount(strings.TrimSpace(text))
		if err != nil {
			return nil, fmt.Errorf("metadata %s: %w", types.KeyMounts, err)
		}
		wanted = slices.DeleteFunc(wanted, func(w MountRequest) bool {
			return w.Volume == m.Name && path.Clean(w.Path) == path.Clean(m.Path) && !w.ReadOnly && w.SubPath == ""
		})
		added = append(added, MountRequest{Volume: m.Name, Path: m.Path, ReadOnly: m.ReadOnly, SubPath: m.SubPath})
	}
	return append(wanted, added...), nil
}

// resolveMount validates a request and finds its volume. Every mount of a read-only host directory is read-only.
func (s *Manager) resolveMount(ctx context.Context, w MountRequest) (v types.Volume, m types.VolumeMount, err error) {
	if v, err = s.GetRecord(ctx, w.Volume); err != nil {
		return v, m, err
	}
	if v.Snapshot && !w.ReadOnly {
		return v, m, errdefs.Conflictf("volume %s is a snapshot; mount it read-only or mount a clone of it", v.Name)
	}
	m = types.VolumeMount{Volume: v.ID, Name: v.Name, ReadOnly: w.ReadOnly || v.HostDir().ReadOnly, Shared: v.Shared}
	if m.Path, err = types.MountPath(w.Path); err == nil {
		m.SubPath, err = types.CleanSubPath(w.SubPath)
	}
	return v, m, err
}

// ReserveFor reserves one more volume of its project for an existing sandbox, on its node. A mount that it has needs no reservation.
// The caller holds the sandbox's lock. Errors: those of Reserve.
func (s *Manager) ReserveFor(ctx context.Context, box *types.Sandbox, w MountRequest) (*Reservation, error) {
	ctx = types.InProject(ctx, box.Project)
	_, m, err := s.resolveMount(ctx, w)
	switch {
	case err != nil:
		return nil, err
	case slices.Contains(box.Volumes, m):
		return &Reservation{Mounts: []types.VolumeMount{m}}, nil
	case len(box.Volumes) >= maxMounts:
		return nil, errdefs.Invalidf("sandbox %s has reached the limit of %d mounts", box.ID, maxMounts)
	}
	if err := checkOverlap(box.Volumes, &m); err != nil {
		return nil, err
	}
	h, err := s.Reserve(ctx, []MountRequest{w})
	if err != nil {
		return nil, err
	}
	node, err := h.ChooseNode(box.NodeID)
	if err == nil && node != box.NodeID {
		err = errdefs.Conflictf("volume %s is on node %s, and the sandbox on node %s: create a sandbox with the volume, or move an unused local volume with `cloister volume move`",
			m.Name, s.cluster.Nodes.NameOf(node), s.cluster.Nodes.NameOf(box.NodeID))
	}
	if err != nil {
		h.Release(nil)
		return nil, err
	}
	return h, nil
}
