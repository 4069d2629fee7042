package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

// ClassRecords stores the storage classes created through the API, and the name of the default class, which is "" until one is chosen.
type ClassRecords interface {
	StorageClasses(ctx context.Context) ([]types.StorageClass, error)
	CreateStorageClass(ctx context.Context, c types.StorageClass) error
	DeleteStorageClass(ctx context.Context, name string) error
	DefaultStorageClass(ctx context.Context) (string, error)
	SetDefaultStorageClass(ctx context.Context, name string) error
}

// LocalClass is the built-in storage class. Its volumes are stored in the data directory of one node.
const LocalClass = "local"

// Classes returns the storage classes, sorted by name: "local", those from the settings, and those created through the API. Exactly one is
// the default.
func (s *Manager) Classes(ctx context.Context) ([]types.StorageClass, error) {
	if err := s.requireServer(); err != nil {
		return nil, err
	}
	made, err := s.cfg.Records.StorageClasses(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the storage classes: %w", err)
	}
	chosen, err := s.cfg.Records.DefaultStorageClass(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the default storage class: %w", err)
	}
	all := []types.StorageClass{{Name: LocalClass, Driver: types.StorageLocal, Configured: true}}
	for _, c := range slices.Concat(s.cfg.Classes, made) { // a setting overrides a stored class with the same name
		if !slices.ContainsFunc(all, func(o types.StorageClass) bool { return o.Name == c.Name }) {
			all = append(all, c)
		}
	}
	at := slices.IndexFunc(all, func(c types.StorageClass) bool { return c.Name == chosen })
	if at < 0 { // no default was chosen, or it was removed from the settings
		at = max(0, slices.IndexFunc(all, func(c types.StorageClass) bool { return c.Default }))
	}
	for i := range all {
		all[i].Default = i == at
	}
	slices.SortFunc(all, func(a, b types.StorageClass) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// Class returns a storage class, or the default class for "". Errors: ErrNotFound.
func (s *Manager) Class(ctx context.Context, name string) (types.StorageClass, error) {
	all, err := s.Classes(ctx)
	if err != nil {
		return types.StorageClass{}, err
	}
	i := slices.IndexFunc(all, func(c types.StorageClass) bool { return c.Name == name || name == "" && c.Default })
	if i < 0 {
		return types.StorageClass{}, errdefs.NotFoundf("storage class %.80q does not exist; `cloister storage-class ls` lists them", name)
	}
	return all[i], nil
}

// ProbeResult is the result of testing a storage class on one node.
type ProbeResult struct {
	Node types.NodeID
	Name string
	// BytesPerSecond is the write throughput, and Flush the latency of a small synced write. Both are 0 if the driver does not measure
	// them.
	BytesPerSecond int64
	Flush          time.Duration
	Err            error
}

// CreateClass creates a storage class if it passes the test on every available node.
// Errors: ErrInvalid, ErrConflict if the name is taken or a node fails the test. The error names the node and the remedy.
func (s *Manager) CreateClass(ctx context.Context, c types.StorageClass) ([]ProbeResult, error) {
	if err := errors.Join(s.requireServer(), c.Check()); err != nil {
		return nil, err
	}
	if _, err := s.Class(ctx, c.Name); !errors.Is(err, errdefs.ErrNotFound) {
		return nil, cmp.Or(err, errdefs.Conflictf("storage class %s already exists", c.Name))
	}
	probed, err := s.probe(ctx, &c)
	if err != nil {
		return probed, err
	}
	c.CreatedAt = time.Now().UTC()
	return probed, s.cfg.Records.CreateStorageClass(ctx, c)
}

// ProbeClass tests a storage class on every available node. A node's failure is part of the result, not an error.
func (s *Manager) ProbeClass(ctx context.Context, name string) ([]ProbeResult, error) {
	c, err := s.Class(ctx, name)
	if err != nil {
		return nil, err
	}
	probed, err := s.probe(ctx, &c)
	if len(probed) > 0 {
		err = nil
	}
	return probed, err
}

// probe tests the nodes in turn. The first one writes a marker file, which the others must see if the class is shared storage.
func (s *Manager) probe(ctx context.Context, c *types.StorageClass) (out []ProbeResult, err error) {
	how := &agentv1.Storage{Driver: string(c.Driver), Parameters: c.Parameters}
	mark := string(types.NewVolumeID())
	var first types.NodeID
	for _, node := range s.cluster.Nodes.Schedulable() {
		ask := &agentv1.ProbeStorageRequest{Storage: how}
		if first == "" {
			ask.Leave = mark
		} else {
			ask.Mark = mark
		}
		p := ProbeResult{Node: node, Name: s.cluster.Nodes.NameOf(node)}
		p.Err = s.call(ctx, node, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
			resp, err := agent.ProbeStorage(ctx, ask)
			p.BytesPerSecond, p.Flush = resp.GetBytesPerSecond(), resp.GetFlush().AsDuration()
			return err
		})
		if p.Err != nil {
			err = errors.Join(err, fmt.Errorf("storage class %s on node %s: %w", c.Name, p.Name, p.Err))
		} else if first == "" {
			first = node
		}
		out = append(out, p)
	}
	if first != "" {
		_ = s.call(context.WithoutCancel(ctx), first, func(ctx context.Context, agent agentv1connect.AgentServiceClient) error {
			_, err := agent.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: how, Leave: mark, Forget: true})
			return err
		}) // a leftover marker file is harmless
	}
	if len(out) == 0 {
		return nil, errdefs.Unavailablef("storage class %s: no node is available to test it", c.Name)
	}
	return out, err
}

// DeleteClass deletes a storage class that has no volumes. Errors: ErrNotFound, ErrConflict.
func (s *Manager) DeleteClass(ctx context.Context, name string) error {
	c, err := s.Class(ctx, name)
	switch {
	case err != nil:
		return err
	case c.Configured:
		return errdefs.Conflictf("storage class %s cannot be removed: it is built in or defined by the server setting storage-classes", c.Name)
	case c.Default:
		return errdefs.Conflictf("storage class %s is the default; choose another first with `cloister storage-class default NAME`", c.Name)
	}
	used := 0
	for _, v := range s.cfg.Records.Volumes() {
		if v.Class == c.Name && v.Driver != types.StorageHost {
			used++
		}
	}
	if used > 0 {
		return errdefs.Conflictf("storage class %s still has volumes: %d; remove them first", c.Name, used)
	}
	return s.cfg.Records.DeleteStorageClass(ctx, c.Name)
}

// SetDefaultClass sets the class for new volumes that specify none. Errors: ErrNotFound.
func (s *Manager) SetDefaultClass(ctx context.Context, name string) (types.StorageClass, error) {
	c, err := s.Class(ctx, name)
	if err != nil {
		return c, err
	}
	c.Default = true
	return c, s.cfg.Records.SetDefaultStorageClass(ctx, c.Name)
}
