package server

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/volumes"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// limitedRecords wrap the store so that every way to create an object is subject to its project's limit. They are nil on a node. Templates,
// snapshots and keys have further rules, and are limited in their own packages.
type limitedRecords struct {
	volumes   volumes.Records
	networks  networks.Records
	vms       vms.Records
	workshops workshop.Records
}

func limitRecords(st *store.Store, cl *cluster.Cluster) limitedRecords {
	if st == nil {
		return limitedRecords{}
	}
	return limitedRecords{limitedVolumes{st, cl}, limitedNetworks{st, cl}, limitedVMs{st, cl}, limitedWorkshops{st, cl}}
}

// counter returns a function that counts the objects of a project.
func counter[T any](p types.Project, list func() []T, projectOf func(*T) types.Project) func() int {
	return func() int {
		all, n := list(), 0
		for i := range all {
			if projectOf(&all[i]) == p {
				n++
			}
		}
		return n
	}
}

type limitedVolumes struct {
	volumes.Records
	cluster *cluster.Cluster
}

func (r limitedVolumes) CreateVolume(ctx context.Context, v types.Volume) error {
	count := counter(v.Project, r.Volumes, func(o *types.Volume) types.Project { return o.Project })
	return r.cluster.WithObjectLimit(v.Project, cluster.KindVolumes, count, func() error { return r.Records.CreateVolume(ctx, v) })
}

type limitedNetworks struct {
	networks.Records
	cluster *cluster.Cluster
}

func (r limitedNetworks) CreateNetwork(ctx context.Context, n types.Network) error {
	count := counter(n.Project, r.Networks, func(o *types.Network) types.Project { return o.Project })
	return r.cluster.WithObjectLimit(n.Project, cluster.KindNetworks, count, func() error { return r.Records.CreateNetwork(ctx, n) })
}

type limitedVMs struct {
	vms.Records
	cluster *cluster.Cluster
}

func (r limitedVMs) CreateVM(ctx context.Context, v types.VM) error {
	count := counter(v.Project, r.VMs, func(o *types.VM) types.Project { return o.Project })
	return r.cluster.WithObjectLimit(v.Project, cluster.KindVMs, count, func() error { return r.Records.CreateVM(ctx, v) })
}

func (r limitedVMs) CreateDiskImage(ctx context.Context, im types.DiskImage) error {
	count := counter(im.Project, r.DiskImages, func(o *types.DiskImage) types.Project { return o.Project })
	return r.cluster.WithObjectLimit(im.Project, cluster.KindImages, count, func() error { return r.Records.CreateDiskImage(ctx, im) })
}

type limitedWorkshops struct {
	workshop.Records
	cluster *cluster.Cluster
}

func (r limitedWorkshops) CreateWorkshop(ctx context.Context, w types.Workshop) error {
	count := counter(w.Project, r.Workshops, func(o *types.Workshop) types.Project { return o.Project })
	return r.cluster.WithObjectLimit(w.Project, cluster.KindWorkshops, count, func() error { return r.Records.CreateWorkshop(ctx, w) })
}
