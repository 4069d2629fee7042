package volumes

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// ownNFSClass is the class that `install` configures for nfs_server_enable. Its server is on the host of the cluster's server.
	ownNFSClass = "nfs-server"
	// readdressEvery is the interval between attempts to point volumes at that server's new address.
	readdressEvery = 10 * time.Second
)

// requireLeases makes a new NFS volume with a size use NFSv4, unless its class names a version. Its disk image is fenced by a lock. Only
// version 4 releases the lock of a dead node, and a mount would otherwise fall back to version 3 silently.
func requireLeases(v *types.Volume) {
	if v.Driver == types.StorageNFS && v.InDiskImage() && v.Parameters["version"] == "" {
		v.Parameters = withParameter(v.Parameters, "version", "4")
	}
}

func withParameter(all map[string]string, name, value string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, all)
	out[name] = value
	return out
}

// followOwnNFS points the volumes of ownNFSClass at the address in the settings, and returns when all have it or ctx is done. Volumes of
// other classes retain their server, because a changed class may name a different one.
func (s *Manager) followOwnNFS(ctx context.Context) {
	i := slices.IndexFunc(s.cfg.Classes, func(c types.StorageClass) bool { return c.Name == ownNFSClass && c.Driver == types.StorageNFS })
	if i < 0 || s.cfg.Records == nil {
		return
	}
	server := s.cfg.Classes[i].Parameters["server"]
	logged := make(map[types.VolumeID]bool)
	for {
		stale := slices.DeleteFunc(slices.Clone(s.cfg.Records.Volumes()), func(v types.Volume) bool {
			return v.Class != ownNFSClass || v.Driver != types.StorageNFS || v.Removing || v.Parameters["server"] == server
		})
		if len(stale) == 0 {
			return
		}
		used := s.users()
		for _, v := range stale {
			if s.cluster.UsageIncomplete() || s.cluster.Restoring.Load() || ctx.Err() != nil {
				break // the volume's node and its sandboxes are not known yet
			}
			if err := s.readdress(ctx, v, server, used[v.ID]); err != nil && !logged[v.ID] {
				logged[v.ID] = true
				s.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "volume still uses the old address of the NFS server", slog.String("volume_id", string(v.ID)), cluster.ErrAttr(err))
			}
		}
		if !retry.Wait(ctx, readdressEvery) {
			return
		}
	}
}

// readdress attaches a volume from a new NFS address on the nodes that have it. It changes the record last, which proves that the files are
// there and leaves an interrupted change to be repeated.
func (s *Manager) readdress(ctx context.Context, v types.Volume, server string, users []User) error {
	var boxes []types.Sandbox
	for _, u := range users {
		box, _ := s.cluster.Index.Get(u.Sandbox) // without a node if it has just been deleted
		boxes = append(boxes, box)
	}
	release, err := s.lock(&v, exclusive, boxes...)
	if err != nil {
		return err
	}
	defer release()
	v, exists := s.cfg.Records.VolumeOf(v.ID) // it may have moved before it was locked
	if !exists || v.Removing {
		return nil
	}
	nodes := map[types.NodeID]bool{v.Node: true}
	for _, box := range boxes {
		nodes[box.NodeID] = nodes[box.NodeID] || v.MultiNode()
	}
	moved := v
	moved.Parameters = withParameter(v.Parameters, "server", server)
	for node, attached := range nodes {
		if attached && s.cluster.Nodes.Has(node) {
			err = errors.Join(err, s.put(ctx, node, &moved, true))
		}
	}
	if err != nil {
		return err
	}
	_, err = s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error {
		v.Parameters = withParameter(v.Parameters, "server", server)
		return nil
	})
	return err
}
