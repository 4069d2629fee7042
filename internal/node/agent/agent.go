package agent

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/fair"
	"github.com/cloister-dev/cloister/internal/node/artifacts"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/hostinfo"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	"github.com/cloister-dev/cloister/internal/node/volume"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

var _ agentv1connect.AgentServiceHandler = (*Agent)(nil)

// Agent runs the sandboxes of a node. Create one with New, call Recover once, then call Run.
type Agent struct {
	*builder.Builder // serves the build RPCs
	*volume.Manager  // serves the volume RPCs
	networks         // serves the overlay network RPCs
	*registry

	artifacts    *artifacts.Tracker
	guests       *guests
	pools        *pools
	saver        *saver
	mover        *mover
	creator      *creator
	evacuator    *evacuator
	egressFilter egressFilter
	servers      []*reporter // the first is the primary

	memoryGauge       warmpool.Gauge
	used              *hostinfo.Meter
	acked             atomic.Int64              // the last change that the server has acknowledged
	withdrawals       atomic.Int64              // counts the damaged checkpoints and images that the node has stopped listing
	stopping          atomic.Bool               // this process is shutting down
	cordoned          atomic.Bool               // the server schedules no new sandboxes on the node
	registered        atomic.Bool               // the server knows cfg.Projects, and sends only their data
	serverExpiryUntil atomic.Pointer[time.Time] // until when a server enforces sandbox timeouts; nil if none has claimed to
	denial            atomic.Pointer[string]    // why the primary server has denied the last registration
}

// New returns an Agent. It starts no goroutines.
func New(cfg Config, d Deps) (*Agent, error) {
	switch {
	case d.Journal == nil || d.Engine == nil || d.Network == nil || d.Images == nil || d.Snapshots == nil || d.Disk == nil || d.Server == nil:
		return nil, errdefs.Invalidf("agent: journal, engine, network, images, snapshots, disk and server are required")
	case cfg.ScratchDir == "" || cfg.ReportInterval <= 0:
		return nil, errdefs.Invalidf("agent: a scratch directory and a report interval are required")
	}
	if d.Dial == nil {
		d.Dial = (&net.Dialer{Timeout: 10 * time.Second}).DialContext
	}
	if d.CPU == nil {
		d.CPU = engine.NoScheduler{}
	}
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	if d.RememberSecret == nil {
		d.RememberSecret = func([]byte) error { return nil }
	}
	a := assemble(withDefaults(cfg), &d)
	a.servers = append(a.servers, newReporter(a, d.Server, d.RememberSecret))
	if d.Local != nil {
		a.servers = append(a.servers, newReporter(a, d.Local, nil))
	}
	for _, r := range a.servers {
		a.listeners = append(a.listeners, r.wakeup)
	}
	a.acked.Store(d.Journal.Totals().Acknowledged)
	return a, a.metrics.register(d.Registerer, &collector{a})
}

// assemble builds the components of a node. Each depends only on those that doc.go lists before it.
func assemble(cfg Config, d *Deps) *Agent {
	rg := &registry{
		cfg: cfg, node: d.Journal.NodeID(), log: d.Logger, metrics: newMetrics(d.Images), journal: d.Journal, images: d.Images, saves: d.Snapshots,
		machine: hostinfo.Resources(d.Disk.Size()), disk: d.Disk, memory: pressure.NewMemory(d.Disk, cfg.MemoryLevel), clock: newClock(cfg.SinceBoot), tasks: newTaskGroup(), wake: make(chan struct{}, 1),
		all: map[types.SandboxID]*instance{}, current: map[types.SandboxID]*instance{}, byKey: map[string]*flight{},
	}
	a := &Agent{registry: rg, networks: d.Network, egressFilter: d.EgressFilter, used: &hostinfo.Meter{Disk: d.Disk.Used}}
	a.Manager = volume.New(volume.Config{
		Node: rg.node, Dir: cfg.VolumesDir, Dirs: cfg.StorageDirs, Plugins: cfg.StoragePlugins, Secrets: cfg.StorageSecrets, Mounts: cfg.StorageMounts,
		HostPaths: cfg.HostPaths, DataDir: cfg.DataDir, Disk: d.Disk, Bucket: d.Bucket, Log: d.Logger,
	})
	a.guests = &guests{
		used:     cputime.NewMeter(),
		registry: rg, hooks: guestHooks{died: a.died, keepFiles: a.keepFiles},
		engine: d.Engine, cpu: d.CPU, network: d.Network, dial: d.Dial, volumes: a.Manager, sentries: d.Sentries, gpus: d.GPUs, egressFilter: d.EgressFilter,
		limiter: fair.NewSemaphore[types.Project](fair.Limits{Slots: cfg.MaxStarting, MaxQueued: cfg.MaxWaiting}),
	}
	a.artifacts = artifacts.New(artifacts.Config{
		Node: rg.node, Sandboxes: artifactUsers{rg}, Journal: d.Journal, Images: d.Images, Checkpoints: d.Snapshots, Log: d.Logger,
	})
	a.artifacts.Transfers = transfer.New(transfer.Config{
		Node: rg.node, Images: d.Images, Checkpoints: d.Snapshots, Peers: d.Peers, MemberOf: d.MemberOf, Bucket: d.Bucket, Holds: &a.artifacts.Holds,
		Needed: a.artifacts.RecordImage, Retains: a.retainsImage, Settings: rg.moveManifestFor, Sentries: d.Sentries, SentryOf: a.guests.sentryOf, Logger: d.Logger,
		Admit: rg.checkCheckpoint,
	})
	parker, _ := d.Engine.(engine.Prestarter) // not every engine can prestart processes
	a.guests.sentryPool.Parker, a.guests.sentryPool.Max, a.guests.sentryPool.Timeout, a.guests.sentryPool.Log = parker, cfg.MaxPrestarted, cfg.GuestTimeout, rg.log
	if len(cfg.TokenSecret) > 0 {
		a.guests.secret.Store(&cfg.TokenSecret)
	}
	rg.checkpointsChanged = a.guests.syncOpenFiles
	a.pools = newPools(rg, a.guests)
	a.saver = &saver{registry: rg, guests: a.guests, pools: a.pools}
	a.mover = &mover{registry: rg, artifacts: a.artifacts, guests: a.guests, pools: a.pools, saver: a.saver, memberOf: d.MemberOf}
	a.creator = &creator{registry: rg, artifacts: a.artifacts, guests: a.guests, pools: a.pools}
	a.evacuator = &evacuator{registry: rg, guests: a.guests, pools: a.pools, saver: a.saver, vms: d.VMs, active: make(chan struct{}, 1), reported: make(chan struct{}, 1)}
	a.shortage = a.newShortageMonitor(d.VMs)
	a.Builder = builder.New(builder.Config{Node: rg.node, FilesDir: cfg.FilesDir, MaxBuilds: cfg.MaxBuilds, ProxyEnv: cfg.ProxyEnv}, builder.Deps{
		Host: buildHost{a}, Images: d.Images, Disk: d.Disk, Holds: &a.artifacts.Holds, Logger: d.Logger, Measure: rg.metrics.built,
	})
	return a
}

// NodeID returns the node's ID.
func (a *Agent) NodeID() types.NodeID { return a.node }

// Run registers with the server, reports to it and reconciles the sandboxes until ctx is done. Sandboxes keep running afterwards. Run
// returns once every goroutine that it or a command started has exited.
func (a *Agent) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.reconcile(ctx) })
	for _, r := range a.servers {
		g.Go(func() error { return r.run(ctx) })
	}
	g.Go(func() error { return a.sample(ctx) })
	g.Go(func() error { return a.requestWakes(ctx) })
	g.Go(func() error { a.artifacts.Transfers.Run(ctx); return nil })
	g.Go(func() error { a.guests.sweepSentries(ctx); return nil })
	g.Go(func() error { a.saves.Scrub(ctx); return nil })
	g.Go(func() error { a.watchDamage(ctx); return nil })
	g.Go(func() error { a.scrubImages(ctx); return nil })
	g.Go(func() error { a.watchShortage(ctx); return nil })
	g.Go(func() error { a.RunVolumes(ctx); return nil })
	g.Go(func() error { return a.watchVolumes(ctx) })
	g.Go(func() error { a.saver.savePoints(ctx); return nil })
	err := g.Wait()
	a.tasks.stop()
	a.closeIdle()
	a.guests.sentryPool.StopAll(context.WithoutCancel(ctx))
	return err
}

// closeIdle closes the idle connections to warm sandboxes.
func (a *Agent) closeIdle() {
	for _, in := range a.instances() {
		in.dropGuest()
	}
}
