// Package volumes manages persistent volumes, which outlive the sandboxes that mount them.
//
// It owns the volume records, places volumes on nodes, and decides which uses may run concurrently. Package node/volume stores the files.
// The sandbox index shows which sandboxes mount a volume. mu guards all other claims and is held while the index is read.
package volumes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Records stores volume records. Methods that return no error read memory only.
type Records interface {
	ClassRecords
	Volumes() []types.Volume
	VolumeNamed(p types.Project, name string) (types.Volume, bool)
	VolumeOf(id types.VolumeID) (types.Volume, bool)
	CreateVolume(ctx context.Context, v types.Volume) error
	UpdateVolume(ctx context.Context, v types.Volume, change func(*types.Volume) error) (types.Volume, error)
	DeleteVolume(ctx context.Context, v types.Volume) error
}

// Manager manages the volumes of a cluster. It is safe for concurrent use.
type Manager struct {
	cluster *cluster.Cluster
	cfg     Config
	pauser  Pauser

	reports  reports
	measured measurements

	mu     sync.Mutex
	claims map[*claim]struct{}
	moving map[types.VolumeID]*MoveProgress
	// unconfirmed has the moves that may or may not be committed.
	unconfirmed []unconfirmedMove
}

// HTTPClient returns an HTTP client that sends every request to a node's internal endpoint.
type HTTPClient func(types.NodeID) (*http.Client, error)

// Config holds the dependencies of the volume manager.
type Config struct {
	// Records is nil on a node, which then manages no volumes.
	Records Records
	// Classes are the storage classes from the server's settings.
	Classes []types.StorageClass
	// Secret derives volume tokens and backup keys.
	Secret     []byte
	HTTPClient HTTPClient
}

// New returns the volume manager of a cluster.
func New(cl *cluster.Cluster, cfg Config) *Manager {
	s := &Manager{cluster: cl, cfg: cfg, claims: make(map[*claim]struct{}), moving: make(map[types.VolumeID]*MoveProgress), reports: reports{wake: make(chan struct{}, 1)}}
	s.measured.byID = make(map[types.VolumeID]measurement)
	if cfg.Records != nil {
		cl.VolumeOf = cfg.Records.VolumeOf
		for _, v := range cfg.Records.Volumes() {
			cl.Quotas.ForceChargeDisk(v.Project, v.SizeBytes)
		}
	}
	return s
}

// Volume is a volume record with the sandboxes that mount it.
type Volume struct {
	types.Volume
	Users []User
	// Moving is nil unless the volume is being moved to another node.
	Moving *MoveProgress
}

// Request describes a volume to create.
type Request struct {
	Name string
	// Class is the storage class, or empty for the default class.
	Class string
	// SizeBytes limits the volume's size. With 0 it can fill its disk.
	SizeBytes int64
	Shared    bool
	// PreferShared makes it shared if its class allows that.
	PreferShared bool
	// From is a volume to clone; the clone has the same class. Snapshot makes the clone read-only.
	From     string
	Snapshot bool
	// Host, if set, makes an existing directory the volume. The caller must be an administrator of the cluster.
	Host types.HostDir
	// By is the ID of the caller's key, or empty for root.
	By string
}

func (s *Manager) requireServer() error {
	if s.cfg.Records == nil {
		return errdefs.Unsupportedf("volumes are managed by the cluster's server; send the request there")
	}
	return nil
}

// Create creates a volume. It creates the files before the record, so that every record has files.
// Errors: ErrInvalid, ErrConflict if the name is taken, ErrExhausted or ErrUnavailable if no node accepts the volume.
func (s *Manager) Create(ctx context.Context, req Request) (types.Volume, error) {
	if err := errors.Join(s.requireServer(), types.CheckVolumeName(req.Name)); err != nil {
		return types.Volume{}, err
	}
	if req.Host != (types.HostDir{}) {
		return s.offer(ctx, &req)
	}
	if req.SizeBytes != 0 {
		if err := checkSize(req.SizeBytes); err != nil {
			return types.Volume{}, err
		}
	}
	if err := s.cluster.AwaitUsage(ctx, types.ScopeOf(ctx).Project(), ""); err != nil {
		return types.Volume{}, err
	}
	if req.From != "" {
		return s.clone(ctx, &req)
	}
	class, err := s.Class(ctx, req.Class)
	if err != nil {
		return types.Volume{}, err
	}
	v := types.Volume{
		ID: types.NewVolumeID(), Name: req.Name, Project: types.ScopeOf(ctx).Project(), Class: class.Name, SizeBytes: req.SizeBytes, Shared: req.Shared,
		Driver: class.Driver, Parameters: class.Parameters, Keep: class.Reclaim == types.ReclaimKeep, CreatedAt: time.Now().UTC(), CreatedBy: req.By,
	}
	v.Shared = v.Shared || req.PreferShared && v.HasLocks()
	if err := v.CheckLocks(); err != nil {
		return types.Volume{}, err
	}
	if _, taken := s.cfg.Records.VolumeNamed(v.Project, v.Name); taken {
		return types.Volume{}, &types.VolumeExistsError{Name: v.Name}
	}
	undo, err := reserveQuota(s.cluster, &v)
	if err != nil {
		return types.Volume{}, fmt.Errorf("create volume %s: %w", v.Name, err)
	}
	requireLeases(&v)
	if err = s.place(ctx, &v); err != nil {
		if v.Parameters["version"] != class.Parameters["version"] && errors.Is(err, errdefs.ErrConflict) {
			err = fmt.Errorf("%w; a volume with a size uses NFSv4 unless its class has version=3", err)
		}
		err = fmt.Errorf("create volume %s: %w", v.Name, err)
	} else {
		err = s.record(ctx, &v)
	}
	undo(err)
	return v, err
}

// record stores the record of a new volume. If the store rejects it, it removes the volume's files.
func (s *Manager) record(ctx context.Context, v *types.Volume) error {
	if err := s.cfg.Records.CreateVolume(ctx, *v); errors.Is(err, store.ErrUnconfirmed) {
		return err
	} else if err != nil {
		if rmErr := s.removeFiles(context.WithoutCancel(ctx), v); rmErr != nil {
			s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "failed volume create left files on the node", cluster.NodeAttr(v.Node), slog.String("volume_id", string(v.ID)), cluster.ErrAttr(rmErr))
		}
		return err
	}
	s.emit(ctx, "volume_created", v, "created")
	return nil
}

// place creates the volume on the first candidate node that succeeds.
func (s *Manager) place(ctx context.Context, v *types.Volume) error {
	d := s.cluster.Nodes.Place(scheduler.Request{Project: v.Project, Key: string(v.ID)}, time.Now())
	if len(d.Candidates) == 0 {
		return cluster.PlacementError(d)
	}
	var failed nodeErrors
	for _, node := range d.Candidates {
		err := s.put(ctx, node, v, false)
		switch {
		case err == nil:
			v.Node = node
			return nil
		case errors.Is(err, errdefs.ErrInvalid): // every node would reject it
			return err
		}
		failed.add(s.cluster.Nodes.NameOf(node), err)
		if ctx.Err() != nil {
			break
		}
	}
	return failed.err()
}

// toWire converts a volume to its protobuf form.
func (s *Manager) toWire(v *types.Volume) *agentv1.Volume {
	out := &agentv1.Volume{
		Id: string(v.ID), Name: v.Name, Project: v.Project.String(), SizeBytes: v.SizeBytes, Generation: v.Generation, Sole: !v.MultiNode(),
		Storage: &agentv1.Storage{Driver: string(v.Driver), Parameters: v.Parameters, Keep: v.Keep},
	}
	if v.InDiskImage() {
		out.Storage.Driver += types.InDiskSuffix
	}
	if v.Driver == types.StorageBucket {
		out.CopyKey = s.backupKey(v.ID)
	}
	return out
}

// put creates a volume on a node or, if exists is true, attaches an existing one.
func (s *Manager) put(ctx context.Context, node types.NodeID, v *types.Volume, exists bool) error {
	return s.call(ctx, node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
		_, err := agent.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: s.toWire(v), Made: exists})
		return err
	})
}

func (s *Manager) removeFiles(ctx context.Context, v *types.Volume) error {
	return s.call(ctx, v.Node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
		_, err := agent.RemoveVolume(ctx, &agentv1.RemoveVolumeRequest{VolumeId: string(v.ID), Volume: s.toWire(v)})
		return err
	})
}

// timeoutFactor extends the RPC timeout for volumes. A node may have to wait for a storage server, and needs time to report which one timed
// out.
const timeoutFactor = 3

// call runs a volume RPC against a node, with a timeout. Errors: ErrUnsupported if the node is too old for volumes.
func (s *Manager) call(ctx context.Context, node types.NodeID, do func(context.Context, agentv1connect.AgentServiceClient) error) error {
	agent, err := s.cluster.Agent(node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeoutFactor*s.cluster.Limits.CallDeadline)
	defer cancel()
	return wire.FromNode(node, do(ctx, agent))
}

// List returns the volumes in the request's scope, sorted by project and name.
func (s *Manager) List(ctx context.Context) []Volume {
	out := []Volume{}
	if s.cfg.Records == nil {
		return out
	}
	s.cluster.AwaitIndex(ctx)
	scope, used := types.ScopeOf(ctx), s.users()
	for _, v := range s.cfg.Records.Volumes() {
		if scope.Sees(v.Project) {
			out = append(out, s.withStatus(scope, v, used[v.ID]))
		}
	}
	return out
}

// GetRecord returns a volume record by ID, or by name in the request's project. Errors: ErrNotFound.
func (s *Manager) GetRecord(ctx context.Context, ref string) (types.Volume, error) {
	if err := s.requireServer(); err != nil {
		return types.Volume{}, err
	}
	v, ok := cluster.FindByRef(ctx, ref, s.cfg.Records.VolumeNamed, s.cfg.Records.VolumeOf, func(v types.Volume) types.Project { return v.Project })
	if !ok {
		return types.Volume{}, errdefs.NotFoundf("volume %.140q does not exist", ref)
	}
	return v, nil
}

// Get returns a volume by ID or name, with the sandboxes that mount it. Errors: ErrNotFound.
func (s *Manager) Get(ctx context.Context, ref string) (Volume, error) {
	v, err := s.GetRecord(ctx, ref)
	if err != nil {
		return Volume{}, err
	}
	s.cluster.AwaitIndex(ctx)
	return s.withStatus(types.ScopeOf(ctx), v, s.users()[v.ID]), nil
}

// withStatus adds the mounts and the move to a record. It hides the details of a backup error from callers who cannot see nodes.
func (s *Manager) withStatus(scope types.Scope, v types.Volume, users []User) Volume {
	if v.CopyError != "" && !scope.SeesHosts() {
		v.CopyError = "the volume's node cannot write to the bucket; contact the cluster's administrator"
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return Volume{Volume: v, Users: users, Moving: s.moving[v.ID]}
}

// CountLostWith returns the number of volumes that would be lost with a node.
func (s *Manager) CountLostWith(node types.NodeID) int { return len(s.LostWith(node)) }

// LostWith returns the names of those volumes.
func (s *Manager) LostWith(node types.NodeID) (names []string) {
	if s.cfg.Records != nil {
		for _, v := range s.cfg.Records.Volumes() {
			if v.Node == node && v.NodeLocal() && !v.Recoverable() {
				names = append(names, v.Name)
			}
		}
	}
	return names
}

// Remove deletes a volume and its files. If it is interrupted, the next call finishes the removal.
// Errors: ErrNotFound, ErrConflict if the volume is mounted, ErrUnavailable if its node is unreachable.
func (s *Manager) Remove(ctx context.Context, ref string) error {
	v, err := s.GetRecord(ctx, ref)
	if err != nil {
		return err
	}
	if err := awaitUsers(ctx, s.cluster, &v); err != nil {
		return err
	}
	release, err := s.lock(&v, exclusive)
	if err != nil {
		return err
	}
	defer release()
	if v.Driver == types.StorageHost {
		return s.withdraw(ctx, &v)
	}
	return s.removeManaged(ctx, v)
}

// removeManaged deletes the files of a locked volume, and then its record.
func (s *Manager) removeManaged(ctx context.Context, v types.Volume) (err error) {
	if v, err = s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error { v.Removing = true; return nil }); err != nil {
		return err
	}
	if !v.NodeLocal() {
		if err := s.ensureAttached(ctx, &v); err != nil {
			return fmt.Errorf("remove volume %s: %w", v.Name, err)
		}
	}
	if open := s.cluster.Nodes.Schedulable(); v.Driver == types.StorageBucket && !s.cluster.Nodes.Has(v.Node) && len(open) > 0 {
		v.Node = open[0] // any node can delete the backups
	}
	if s.cluster.Nodes.Has(v.Node) { // a node that left the cluster took its local files with it
		if err := s.removeFiles(ctx, &v); err != nil {
			if errors.Is(err, errdefs.ErrConflict) { // the node rejected the removal, so the files are intact
				_, keepErr := s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error { v.Removing = false; return nil })
				err = errors.Join(err, keepErr)
			}
			return fmt.Errorf("remove volume %s: %w", v.Name, err)
		}
	}
	if err := s.cfg.Records.DeleteVolume(ctx, v); err != nil {
		return err
	}
	s.cluster.Quotas.RefundDisk(v.Project, v.SizeBytes)
	s.releaseMeasurements()
	s.emit(ctx, "volume_removed", &v, "removed")
	return nil
}

func (s *Manager) emit(ctx context.Context, kind string, v *types.Volume, what string) {
	s.cluster.Emit(ctx, cluster.Event{
		Type: kind, NodeID: v.Node, Project: v.Project, Message: fmt.Sprintf("volume %s %s", v.Name, what), Fields: map[string]string{"volume_id": string(v.ID), "name": v.Name},
	})
}
