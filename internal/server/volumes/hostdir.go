package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// No record lists the nodes that have a host directory, because settings and mounts change. The server asks them.

// ErrNoHostDir marks the error of a node that cannot offer a host directory. Another node may have it.
var ErrNoHostDir = errors.New("the node lacks a host directory")

// offer creates the volume for a host directory that at least one node has.
func (s *Manager) offer(ctx context.Context, req *Request) (types.Volume, error) {
	host := req.Host
	host.Path = cmp.Or(strings.TrimRight(host.Path, "/"), host.Path)
	switch {
	case host.Path == "":
		return types.Volume{}, errdefs.Invalidf("only a volume with a host path can have a node or an owner, or be read-only")
	case req.Class != "" || req.SizeBytes != 0 || req.From != "" || req.Snapshot:
		return types.Volume{}, errdefs.Invalidf("a volume with a host path cannot have a class or a size, or be a copy")
	}
	if err := host.Check(); err != nil {
		return types.Volume{}, err
	}
	v := types.Volume{
		ID: types.NewVolumeID(), Name: req.Name, Project: types.ScopeOf(ctx).Project(), Class: string(types.StorageHost), Driver: types.StorageHost,
		Parameters: host.Parameters(), Shared: true, Keep: true, CreatedAt: time.Now().UTC(), CreatedBy: req.By,
	}
	if _, taken := s.cfg.Records.VolumeNamed(v.Project, v.Name); taken {
		return types.Volume{}, &types.VolumeExistsError{Name: v.Name}
	}
	found, err := s.findHostDir(ctx, &v)
	if err != nil {
		return types.Volume{}, fmt.Errorf("create volume %s: %w", v.Name, err)
	}
	first := found[0]
	if i := slices.IndexFunc(found, func(p hostProbe) bool { return p.fileSystem != first.fileSystem }); i >= 0 {
		return types.Volume{}, errdefs.Conflictf("host directory %s is on %s on node %s, but on %s on node %s: mount the same file system on both, or choose one with --node",
			host.Path, first.fileSystem, s.cluster.Nodes.NameOf(first.node), found[i].fileSystem, s.cluster.Nodes.NameOf(found[i].node))
	}
	host.FileSystem = first.fileSystem
	v.Node, v.Parameters = first.node, host.Parameters()
	if err := s.put(ctx, v.Node, &v, true); err != nil {
		return types.Volume{}, fmt.Errorf("create volume %s: %w", v.Name, err)
	}
	return v, s.record(ctx, &v)
}

// eachHost calls do concurrently for the connected nodes on which a host directory is offered.
func (s *Manager) eachHost(v *types.Volume, do func(types.NodeID)) {
	var g errgroup.Group
	g.SetLimit(maxListing)
	for _, n := range s.cluster.Nodes.List(time.Now()) {
		if cmp.Or(v.HostDir().Node, n.ID) == n.ID && n.Projects.Serves(v.Project) && s.cluster.Nodes.IsReporting(n.ID) {
			g.Go(func() error { do(n.ID); return nil })
		}
	}
	_ = g.Wait() // none fails
}

// hostProbe is a node's response about a host directory.
type hostProbe struct {
	node       types.NodeID
	fileSystem string
	err        error
}

// lacks reports whether the node has responded that it cannot offer the directory.
func (p hostProbe) lacks() bool {
	return errors.Is(p.err, errdefs.ErrConflict) || errors.Is(p.err, errdefs.ErrUnsupported)
}

func (s *Manager) probeHost(ctx context.Context, v *types.Volume, node types.NodeID) hostProbe {
	p := hostProbe{node: node}
	p.err = s.call(ctx, node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
		resp, err := agent.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: s.toWire(v).GetStorage()})
		p.fileSystem = resp.GetFileSystem()
		return err
	})
	return p
}

func (s *Manager) probeHosts(ctx context.Context, v *types.Volume) (all []hostProbe) {
	var mu sync.Mutex
	s.eachHost(v, func(node types.NodeID) {
		p := s.probeHost(ctx, v, node)
		mu.Lock()
		defer mu.Unlock()
		all = append(all, p)
	})
	slices.SortFunc(all, func(a, b hostProbe) int { return cmp.Compare(a.node, b.node) })
	return all
}

// findHostDir returns the nodes that have a host directory. If there is none, the error has their reasons.
func (s *Manager) findHostDir(ctx context.Context, v *types.Volume) (found []hostProbe, err error) {
	var failed nodeErrors
	for _, p := range s.probeHosts(ctx, v) {
		if p.err != nil {
			failed.add(s.cluster.Nodes.NameOf(p.node), p.err)
		} else {
			found = append(found, p)
		}
	}
	if len(found) == 0 {
		err = cmp.Or(failed.err(), errdefs.Unavailablef("no node that could offer %s to project %s is connected", v.HostDir().Path, v.Project))
	}
	return found, err
}

// attachHostDir sets v.Node to a node that can serve the files of a host directory.
func (s *Manager) attachHostDir(ctx context.Context, v *types.Volume) error {
	if s.cluster.Nodes.IsReporting(v.Node) && s.put(ctx, v.Node, v, true) == nil {
		return nil
	}
	found, err := s.findHostDir(ctx, v)
	if err != nil {
		return fmt.Errorf("volume %s: %w", v.Name, err)
	}
	v.Node = found[0].node
	return s.put(ctx, v.Node, v, true)
}

// withdraw deletes the records of a host directory. It needs neither the directory nor a node.
func (s *Manager) withdraw(ctx context.Context, v *types.Volume) error {
	if err := s.cfg.Records.DeleteVolume(ctx, *v); err != nil {
		return err
	}
	s.eachHost(v, func(node types.NodeID) {
		there := *v
		there.Node = node
		_ = s.removeFiles(ctx, &there) // a node's record alone gives no access
	})
	s.emit(ctx, "volume_removed", v, "removed")
	return nil
}

// RestrictMove limits the targets of a sandbox to the nodes that have its host directories. Errors: ErrConflict if no other node has them.
func (s *Manager) RestrictMove(ctx context.Context, box *types.Sandbox, ask *scheduler.Request) error {
	for _, v := range s.hostDirsOf(box) {
		if ask.Except == nil {
			ask.Except = map[types.NodeID]bool{box.NodeID: true}
		}
		for _, p := range s.probeHosts(ctx, &v) {
			ask.Except[p.node] = ask.Except[p.node] || p.lacks()
		}
		mayHave := func(n cluster.Node) bool { return !ask.Except[n.ID] && cmp.Or(v.HostDir().Node, n.ID) == n.ID }
		if !slices.ContainsFunc(s.cluster.Nodes.List(time.Now()), mayHave) {
			return errdefs.Conflictf("sandbox %s cannot be moved: no other node has the host directory of its volume %s", box.ID, v.Name)
		}
	}
	return nil
}

// Stranded reports whether a sandbox has come to a node that lacks one of its host directories, as it can in a recovery from a replica.
func (s *Manager) Stranded(ctx context.Context, box *types.Sandbox) bool {
	return slices.ContainsFunc(s.hostDirsOf(box), func(v types.Volume) bool {
		_, moved := s.cluster.Records.Placement(box.ID)
		return moved && s.probeHost(ctx, &v, box.NodeID).lacks()
	})
}

func (s *Manager) hostDirsOf(box *types.Sandbox) []types.Volume {
	return slices.DeleteFunc(s.mountedBy(box), func(v types.Volume) bool { return v.Driver != types.StorageHost })
}

// getManaged is GetRecord for an operation that host directories do not support, such as "moved". Errors: ErrNotFound, ErrUnsupported.
func (s *Manager) getManaged(ctx context.Context, ref, operation string) (types.Volume, error) {
	v, err := s.GetRecord(ctx, ref)
	if err == nil && v.Driver == types.StorageHost {
		err = errdefs.Unsupportedf("volume %s is a host directory and cannot be %s: use the host's tools", v.Name, operation)
	}
	return v, err
}
