package volumes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// maxListing limits the nodes that are asked for their volumes concurrently.
const maxListing = 32

// inventory is the volumes that the connected nodes have.
type inventory struct {
	// listed has the nodes that responded.
	listed map[types.NodeID]bool
	copies map[types.VolumeID]map[types.NodeID]*agentv1.Volume
}

func (s *Manager) takeInventory(ctx context.Context) (*inventory, error) {
	inv := &inventory{listed: map[types.NodeID]bool{}, copies: map[types.VolumeID]map[types.NodeID]*agentv1.Volume{}}
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(maxListing)
	for _, n := range s.cluster.Nodes.List(time.Now()) {
		if !s.cluster.Nodes.IsReporting(n.ID) {
			continue
		}
		g.Go(func() error {
			err := s.call(ctx, n.ID, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
				resp, err := agent.ListVolumes(ctx, &agentv1.ListVolumesRequest{})
				mu.Lock()
				defer mu.Unlock()
				inv.listed[n.ID] = err == nil
				for _, w := range resp.GetVolumes() {
					id := types.VolumeID(w.GetId())
					if inv.copies[id] == nil {
						inv.copies[id] = map[types.NodeID]*agentv1.Volume{}
					}
					inv.copies[id][n.ID] = w
				}
				return err
			})
			if err != nil && !errors.Is(err, errdefs.ErrUnsupported) {
				return fmt.Errorf("list the volumes of node %s: %w", n.Name, err)
			}
			return nil
		})
	}
	return inv, g.Wait()
}

// owner returns the node that has a volume now, or "" if no connected node has it. mountedOn is the node of a sandbox that mounts it.
func (inv *inventory) owner(v *types.Volume, mountedOn types.NodeID) types.NodeID {
	copies := inv.copies[v.ID]
	if copies[mountedOn] != nil && !v.NodeLocal() && !v.MultiNode() {
		return mountedOn
	}
	var owner types.NodeID
	if copies[v.Node] != nil {
		owner = v.Node
	}
	for _, node := range slices.Sorted(maps.Keys(copies)) {
		if owner == "" || copies[node].GetGeneration() > copies[owner].GetGeneration() {
			owner = node
		}
	}
	return owner
}

// mountedOn returns the node of a sandbox that mounts a volume, or "".
func mountedOn(cl *cluster.Cluster, users []User) types.NodeID {
	for _, u := range users {
		if box, ok := cl.Index.Get(u.Sandbox); ok {
			return box.NodeID
		}
	}
	return ""
}

// Differences are the volumes whose files and records disagree.
type Differences struct {
	// Unrecorded have files and no record. Their Name is empty if the node has stored neither it nor the project. Missing have a record,
	// and their node has no files or has left the cluster.
	Unrecorded, Missing []types.Volume
}

// Reconcile compares the records with the volumes of the connected nodes. During a restore, it also corrects the records of volumes that
// were moved or resized after the backup.
func (s *Manager) Reconcile(ctx context.Context) (Differences, error) {
	if err := s.requireServer(); err != nil {
		return Differences{}, err
	}
	records := s.cfg.Records.Volumes() // first: a record's node then has the files, unless the record has changed
	inv, err := s.takeInventory(ctx)
	if err != nil {
		return Differences{}, err
	}
	var out Differences
	used := s.users()
	for _, v := range records {
		switch owner := inv.owner(&v, mountedOn(s.cluster, used[v.ID])); {
		case v.Removing || s.isLocked(v.ID) || v.Driver == types.StorageHost:
		case owner == "" && v.NodeLocal() && (inv.listed[v.Node] || !s.cluster.Nodes.Has(v.Node) && !v.Recoverable()):
			out.Missing = append(out.Missing, v)
		case owner != "" && s.cluster.Restoring.Load():
			err = errors.Join(err, s.correct(ctx, v, owner, inv))
		}
		delete(inv.copies, v.ID)
	}
	for id, copies := range inv.copies {
		if _, created := s.cfg.Records.VolumeOf(id); !created && id.Valid() {
			v := types.Volume{ID: id}
			node := inv.owner(&v, "")
			if at := mountedOn(s.cluster, used[id]); copies[at] != nil {
				node = at
			}
			out.Unrecorded = append(out.Unrecorded, volumeFromWire(node, copies[node]))
		}
	}
	return out, err
}

// correct updates a restored record from the copy on its owner. It leaves the record alone while a silent node may have a newer copy.
func (s *Manager) correct(ctx context.Context, old types.Volume, owner types.NodeID, inv *inventory) error {
	w := inv.copies[old.ID][owner]
	newer := w.GetGeneration() > old.Generation
	if owner == old.Node && !newer && w.GetSizeBytes() <= old.SizeBytes {
		return nil
	}
	if owner != old.Node && !newer && old.NodeLocal() && !inv.listed[old.Node] && s.cluster.Nodes.Has(old.Node) {
		return nil // the copy may be left from an interrupted move
	}
	var grown int64
	_, err := s.cfg.Records.UpdateVolume(ctx, old, func(v *types.Volume) error {
		if grown = 0; v.Node == old.Node {
			grown = max(0, w.GetSizeBytes()-v.SizeBytes)
			v.Node, v.Generation, v.SizeBytes = owner, max(v.Generation, w.GetGeneration()), v.SizeBytes+grown
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("correct the record of volume %s: %w", old.Name, err)
	}
	s.cluster.Quotas.ForceChargeDisk(old.Project, grown)
	return nil
}

// volumeFromWire is the inverse of toWire, without the fields that nodes do not store.
func volumeFromWire(node types.NodeID, w *agentv1.Volume) types.Volume {
	return types.Volume{
		ID: types.VolumeID(w.GetId()), Name: w.GetName(), Project: types.ParseProject(w.GetProject()),
		Node: node, SizeBytes: w.GetSizeBytes(), Generation: w.GetGeneration(), Shared: !w.GetSole(),
		Driver: types.StorageDriver(w.GetStorage().GetDriver()), Parameters: w.GetStorage().GetParameters(), Keep: w.GetStorage().GetKeep(),
	}
}

// Adopt stores the record of a volume that Reconcile lists as unrecorded, with the name and project in v. It counts the volume even beyond
// the quota. Errors: ErrInvalid, ErrConflict if the name is taken.
func (s *Manager) Adopt(ctx context.Context, v types.Volume) error {
	classes, err := s.Classes(ctx)
	if err = errors.Join(err, types.CheckVolumeName(v.Name)); err != nil {
		return err
	}
	if _, taken := s.cfg.Records.VolumeNamed(v.Project, v.Name); taken {
		return &types.VolumeExistsError{Name: v.Name}
	}
	driver, inDisk := strings.CutSuffix(string(v.Driver), types.InDiskSuffix)
	if v.Driver = types.StorageDriver(driver); inDisk && v.SizeBytes == 0 {
		return errdefs.Conflictf("volume %s is in a disk image whose size its node has not recorded: copy the files from the image on the storage server", v.ID)
	}
	v.Class, v.CreatedAt = driver, time.Now().UTC()
	describes := func(c types.StorageClass) bool {
		fresh := types.Volume{Driver: c.Driver, Parameters: c.Parameters, SizeBytes: v.SizeBytes}
		requireLeases(&fresh)
		return c.Driver == v.Driver && (maps.Equal(c.Parameters, v.Parameters) || maps.Equal(fresh.Parameters, v.Parameters))
	}
	if c := slices.IndexFunc(classes, describes); c >= 0 {
		v.Class = classes[c].Name
	}
	if err := s.put(ctx, v.Node, &v, true); err != nil { // the node's record can outlive a volume on a storage server
		return fmt.Errorf("open volume %s: %w", v.ID, err)
	}
	if err := s.cfg.Records.CreateVolume(ctx, v); err != nil {
		return err
	}
	s.cluster.Quotas.ForceChargeDisk(v.Project, v.SizeBytes)
	s.emit(ctx, "volume_created", &v, "adopted")
	return nil
}
