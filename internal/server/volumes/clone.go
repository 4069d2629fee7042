package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// copyTimeout limits a clone or a restore of a volume.
const copyTimeout = 6 * time.Hour

// clone creates a volume from the files of another one, on the same node. Writers are locked out during the copy.
func (s *Manager) clone(ctx context.Context, req *Request) (types.Volume, error) {
	from, err := s.getManaged(ctx, req.From, "copied")
	if err != nil {
		return types.Volume{}, err
	}
	if req.Class != "" && req.Class != from.Class {
		return types.Volume{}, errdefs.Invalidf("storage class %.80s: a copy of volume %s must have the same class, %s", req.Class, from.Name, from.Class)
	}
	if err := s.usable(&from); err != nil {
		return types.Volume{}, err
	}
	if from.Driver == types.StorageExec {
		return types.Volume{}, errdefs.Unsupportedf("volume %s uses the exec driver, which cannot copy volumes; download its files with `cloister volume cp` and upload them to another volume", from.Name)
	}
	if err := awaitUsers(ctx, s.cluster, &from); err != nil {
		return types.Volume{}, err
	}
	still, err := s.pausedWriters(ctx, from.ID)
	if err != nil {
		return types.Volume{}, err
	}
	release, err := s.lock(&from, copies, still...)
	if err != nil {
		return types.Volume{}, err
	}
	defer release()
	if err := s.ensureAttached(ctx, &from); err != nil {
		return types.Volume{}, err
	}
	v := from
	v.ID, v.Name, v.Shared, v.Snapshot = types.NewVolumeID(), req.Name, req.Shared, req.Snapshot
	v.CreatedAt, v.CreatedBy = time.Now().UTC(), req.By
	v.Generation, v.CopiedAt, v.CopyError = 0, time.Time{}, ""
	if req.SizeBytes > 0 {
		v.SizeBytes = req.SizeBytes
	}
	if err := v.CheckLocks(); err != nil {
		return types.Volume{}, err
	}
	give, err := reserveQuota(s.cluster, &v)
	if err == nil {
		if from.SizeBytes == 0 { // otherwise the source's version is known to work
			requireLeases(&v)
		}
		if err = s.copyFiles(ctx, &v, from.ID); err == nil {
			err = s.commitClone(ctx, &v, still)
		}
		give(err)
	}
	if err != nil {
		return types.Volume{}, fmt.Errorf("copy volume %s: %w", from.Name, err)
	}
	return v, nil
}

// pausedWriters returns the sandboxes that mount a volume read-write and that their nodes confirm as paused. Their writes are on disk.
func (s *Manager) pausedWriters(ctx context.Context, id types.VolumeID) (out []types.Sandbox, err error) {
	for _, u := range s.users()[id] {
		if u.ReadOnly || !u.Paused {
			continue
		}
		now, err := refreshSandbox(ctx, s.cluster, u.Sandbox)
		if err != nil {
			return nil, err
		}
		if now.State == types.StatePaused {
			out = append(out, now)
		}
	}
	return out, nil
}

// refreshSandbox fetches the current state of a sandbox from its node.
func refreshSandbox(ctx context.Context, cl *cluster.Cluster, id types.SandboxID) (types.Sandbox, error) {
	h, err := cl.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	return cl.Refresh(ctx, h)
}

// commitClone records a cloned volume. If one of the paused writers has resumed in the meantime, the clone may be inconsistent and is
// removed instead. Errors: ErrConflict.
func (s *Manager) commitClone(ctx context.Context, v *types.Volume, still []types.Sandbox) error {
	if err := s.checkStillPaused(ctx, still); err != nil {
		_ = s.removeFiles(context.WithoutCancel(ctx), v) // the first error is the one to report
		return err
	}
	return s.record(ctx, v)
}

// copyFiles clones a volume's files on its node. On failure it removes the partial copy.
func (s *Manager) copyFiles(ctx context.Context, v *types.Volume, from types.VolumeID) error {
	agent, err := s.cluster.Agent(v.Node)
	if err != nil {
		return err
	}
	within, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	_, err = agent.PutVolume(within, &agentv1.PutVolumeRequest{Volume: s.toWire(v), CopyOf: string(from)})
	if err = wire.FromNode(v.Node, err); err != nil {
		_ = s.removeFiles(context.WithoutCancel(ctx), v) // the first error is the one to report
	}
	return err
}

// Resize increases the size limit of a volume.
// Errors: ErrNotFound, ErrInvalid for a smaller size, ErrConflict if the volume has no limit or is mounted, ErrExhausted.
func (s *Manager) Resize(ctx context.Context, ref string, size int64) (Volume, error) {
	if err := checkSize(size); err != nil {
		return Volume{}, err
	}
	v, err := s.getManaged(ctx, ref, "resized")
	if err != nil {
		return Volume{}, err
	}
	if err := s.usable(&v); err != nil {
		return Volume{}, err
	}
	if err := cmp.Or(s.cluster.AwaitUsage(ctx, v.Project, ""), awaitUsers(ctx, s.cluster, &v)); err != nil {
		return Volume{}, err
	}
	release, err := s.lock(&v, exclusive)
	if err != nil {
		return Volume{}, err
	}
	defer release()
	if err := s.ensureAttached(ctx, &v); err != nil {
		return Volume{}, err
	}
	if v, err = s.GetRecord(ctx, string(v.ID)); err != nil { // another request may have resized it
		return Volume{}, err
	}
	if err := checkGrowth(&v, size); err != nil {
		return Volume{}, err
	}
	if err := s.cluster.Quotas.ChargeDisk(v.Project, size-v.SizeBytes); err != nil {
		return Volume{}, fmt.Errorf("resize volume %s: %w", v.Name, err)
	}
	if err := s.grow(ctx, v, size); err != nil {
		if !errors.Is(err, store.ErrUnconfirmed) {
			s.cluster.Quotas.RefundDisk(v.Project, size-v.SizeBytes)
		}
		return Volume{}, err
	}
	return s.Get(ctx, string(v.ID))
}

// checkGrowth rejects a size that the volume cannot be given. A Ceph volume accepts any size.
func checkGrowth(v *types.Volume, size int64) error {
	switch {
	case v.Snapshot:
		return errdefs.Conflictf("volume %s is a snapshot and cannot be resized; create a larger clone with `cloister volume clone --size`", v.Name)
	case v.Driver == types.StorageCeph:
	case v.SizeBytes == 0:
		return errdefs.Conflictf("volume %q has no size limit; clone it into a volume with a size", v.Name)
	case size < v.SizeBytes:
		return errdefs.Invalidf("size of %s: volume %s has %s and cannot shrink", types.FormatBytes(size), v.Name, types.FormatBytes(v.SizeBytes))
	}
	return nil
}

// grow resizes a volume on its node and records the new size.
func (s *Manager) grow(ctx context.Context, v types.Volume, size int64) error {
	err := s.call(ctx, v.Node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
		_, err := agent.ResizeVolume(ctx, &agentv1.ResizeVolumeRequest{VolumeId: string(v.ID), SizeBytes: size})
		return err
	})
	if err != nil {
		return fmt.Errorf("volume %s: %w", v.Name, err)
	}
	_, err = s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error { v.SizeBytes = size; return nil })
	return err
}

func checkSize(size int64) error {
	return cmp.Or(types.CheckVolumeSize(size), cluster.CheckMaximums(types.Resources{DiskBytes: size}))
}
