package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/volume"
)

// mounter is an engine that can mount a host directory into a running guest.
type mounter interface {
	Mount(ctx context.Context, id types.SandboxID, m engine.Mount) error
}

// mountsLater reports whether a warm sandbox can be given volumes.
func (gs *guests) mountsLater() bool {
	_, ok := gs.engine.(mounter)
	return ok
}

// canMount checks, before a sandbox is created, that this node can mount its volumes. It creates the subpaths of writable mounts.
func (gs *guests) canMount(ctx context.Context, volumes []types.VolumeMount) error {
	if len(volumes) == 0 {
		return nil
	}
	if caps := gs.engine.Caps(); !slices.Contains(caps.Capabilities, "mounts") {
		return errdefs.Unsupportedf("node %s cannot mount volumes: its engine %s does not support them", gs.node, caps.Name)
	}
	for _, v := range volumes {
		if _, err := gs.locateVolume(ctx, v, !v.ReadOnly); err != nil {
			return err
		}
	}
	return nil
}

// mountsOf returns the host directories of volumes. It returns ErrConflict for a volume that the node does not have.
func (gs *guests) mountsOf(ctx context.Context, r *journal.Record) ([]engine.Mount, error) {
	var out []engine.Mount
	for _, v := range r.Volumes {
		m, err := gs.mountFor(ctx, r, v, false)
		if err != nil {
			return nil, err
		}
		out = append(out, m)
	}
	return out, nil
}

func (gs *guests) locateVolume(ctx context.Context, v types.VolumeMount, create bool) (volume.Source, error) {
	s, err := gs.volumes.Source(ctx, v.Volume, v.SubPath, create)
	if errors.Is(err, errdefs.ErrNotFound) { // a create would mistake ErrNotFound for a missing image
		return s, errdefs.Conflictf("the files of volume %s are missing: %v", v.Name, err)
	}
	if err != nil {
		return s, fmt.Errorf("volume %s: %w", v.Name, err)
	}
	return s, nil
}

// mountVolumes mounts the volumes of a claimed warm sandbox.
//
// Preconditions: the caller holds in.op.
func (gs *guests) mountVolumes(ctx context.Context, in *instance) error {
	mounts, err := gs.mountsOf(ctx, new(in.record()))
	if err != nil {
		return err
	}
	to, ok := gs.engine.(mounter)
	if len(mounts) > 0 && !ok {
		return errdefs.Unsupportedf("node %s cannot mount volumes into a running sandbox", gs.node)
	}
	volumes := in.record().Volumes
	side := errgroup.Group{} // mount paths are never nested
	for i, m := range mounts {
		side.Go(func() error {
			if err := to.Mount(ctx, in.id, m); err != nil {
				return fmt.Errorf("mount volume %s: %w", volumes[i].Name, err)
			}
			return nil
		})
	}
	return side.Wait()
}

// adoptVolumes gives a new sandbox's default user the volumes that have no user yet, and the directories that were created for them in the home.
// A failure is only logged: some file systems have no owners, and every user can write to such a volume.
//
// Preconditions: the caller holds in.op, and the volumes are mounted.
func (gs *guests) adoptVolumes(ctx context.Context, in *instance) {
	r := in.record()
	e, ok := gs.engine.(engine.Chowner)
	if !ok || len(r.Volumes) == 0 {
		return
	}
	paths := make([]string, len(r.Volumes))
	for i, v := range r.Volumes {
		paths[i] = v.Path
	}
	user, lookupErr := e.PrepareHome(ctx, in.id, cmp.Or(r.Guest.User, "user"), paths)
	if errors.Is(lookupErr, errdefs.ErrUnsupported) && !r.Engine.UsesSentry() { // its engine is no Chowner
		return
	}
	errs := []error{lookupErr}
	for _, v := range r.Volumes {
		if lookupErr != nil || v.ReadOnly || v.SubPath != "" { // the rest of the volume is not this sandbox's
			continue
		}
		top, err := gs.volumes.Adopt(ctx, v.Volume, int(user.UID), int(user.GID))
		if err == nil && top {
			err = e.ChownMount(ctx, in.id, v.Path, user)
		}
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		gs.log.WarnContext(ctx, "volume owner not changed to the default user", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
	}
}

// plainMountError strips the node's steps from the error for a bad mount path, which only the caller can correct.
func plainMountError(err error) error {
	if bad, ok := errors.AsType[*engine.MountPointError](err); ok {
		return bad
	}
	return err
}
