package servertest

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// BaseDigest, BaseID and BaseBuild identify the template "base" that every Cluster has.
const (
	BaseBuild  = "b45eb45e-0000-4000-8000-000000000000"
	BaseDigest = "sha256:b45e"
	BaseID     = types.TemplateID("base0template0id0000")
)

// Cluster is a server with fake nodes.
type Cluster struct {
	*server.Server
	Records *storetest.Store
	History *History
	Agents  *Agents
	Node    *Node
	// Ahead is how far the clocks in node reports are ahead of the server's.
	Ahead time.Duration

	uploads string
	epochs  map[types.NodeID]int64
	acked   map[types.NodeID]int64
}

// NewCluster returns a cluster with one registered node and the template base. change may alter the configuration.
func NewCluster(tb testing.TB, change func(*server.Config)) *Cluster {
	tb.Helper()
	c := &Cluster{
		Records: storetest.Open(tb), History: &History{}, Agents: &Agents{nodes: make(map[types.NodeID]agentv1connect.AgentServiceClient)},
		Node: NewNode("aaaaaa"), epochs: make(map[types.NodeID]int64), acked: make(map[types.NodeID]int64),
	}
	c.uploads = tb.TempDir()
	now := time.Now().UTC()
	err := c.Records.CreateTemplate(tb.Context(), types.Template{
		ID: BaseID, Kind: types.TemplateBuilt, Names: []string{"base"}, CreatedAt: now, UpdatedAt: now,
		Tags: map[string]types.Tag{types.DefaultTag: {BuildID: BaseBuild, At: now}},
		Builds: []types.Build{{
			ID: BaseBuild, State: types.BuildReady, Tags: []string{types.DefaultTag}, ImageDigest: BaseDigest, CreatedAt: now, FinishedAt: now,
			Resources: types.Resources{MilliCPU: 2000, MemoryBytes: 512 << 20, DiskBytes: 4 << 30}, Config: &types.ImageConfig{},
		}},
	})
	if err != nil {
		tb.Fatal(err)
	}
	c.Restart(tb, change)
	c.Join(tb, c.Node)
	return c
}

// Restart replaces the server with a new one over the same records. Nodes must join again.
func (c *Cluster) Restart(tb testing.TB, change func(*server.Config)) {
	tb.Helper()
	st := c.Records.Store
	cfg := server.Config{
		Store: st, Templates: st, Nodes: st, Settings: st, Policies: st, Pins: st, Secrets: st, Keys: c.Keys(),
		Agents: c.Agents, History: c.History, Usage: c.History, Records: c.History, NetworkRange: netip.MustParsePrefix("10.176.0.0/12"),
		Log: slog.New(slog.DiscardHandler), Random: rand.NewPCG(1, 2), UploadDir: c.uploads, Webhooks: webhook.Dir(filepath.Join(c.uploads, "webhooks")),
		ImageDir: filepath.Join(c.uploads, "images"), Lookup: lookup, Limits: Limits(),
		About: cluster.About{Version: "test", APIURL: "http://api.test", ProxyURL: "http://proxy.test"},
	}
	// Fake nodes report only when a test tells them to, so disable the heartbeat timeouts.
	cfg.Limits.SuspectAfter, cfg.Limits.DownAfter = 24*time.Hour, 48*time.Hour
	if change != nil {
		change(&cfg)
	}
	var err error
	if c.Server, err = server.New(tb.Context(), cfg); err != nil {
		tb.Fatal(err)
	}
}

// Join registers a node, connects it, and sends its full report.
func (c *Cluster) Join(tb testing.TB, n *Node) {
	tb.Helper()
	c.Register(tb, n)
	if err := c.Report(tb, n, true); err != nil {
		tb.Fatal(err)
	}
}

// AsCaller returns the context of a call with the node's certificate.
func (n *Node) AsCaller(ctx context.Context) context.Context {
	return membership.WithMember(ctx, types.Member{Role: types.RoleNode, ID: string(n.ID)})
}

// Register registers a node and connects it.
func (c *Cluster) Register(tb testing.TB, n *Node) {
	tb.Helper()
	n.mu.Lock()
	n.moving.agents = c.Agents
	images, level := n.imageDigests(), n.Level
	n.mu.Unlock()
	engines := []*nodev1.Engine{{Name: "gvisor", Version: n.EngineVersion}}
	if n.Machines {
		engines = append(engines, &nodev1.Engine{Name: types.EngineQEMU.NodeCapability(), Version: "7.2"})
	}
	if n.VMs {
		accel := map[bool]string{false: "kvm", true: "tcg"}[n.Emulates]
		engines = append(engines, &nodev1.Engine{Name: "qemu", Version: "7.2", Capabilities: []string{accel}})
	}
	if len(n.ContainerProjects) > 0 {
		engines = append(engines, &nodev1.Engine{Name: types.EngineContainer.NodeCapability()})
	}
	ctx := tb.Context()
	if !n.OnServer && len(n.ContainerProjects)+len(c.Cluster.Nodes.RecordOf(n.ID).Projects) > 0 {
		ctx = n.AsCaller(ctx)
	}
	resp, err := c.Nodes.Register(ctx, &nodev1.RegisterRequest{
		NodeId: string(n.ID), Name: "node-" + string(n.ID), Version: "test", Architecture: "amd64", Kernel: "6.1",
		Address: n.Address, Engines: engines, CpuFeatures: n.CPUFeatures, Capacity: resources(n.Capacity), ImageDigests: images, Level: int32(level), //nolint:gosec // a small number
		CheckpointIds: n.Checkpoints(), ReplicaIds: n.Replicas(), NetworkPrefixes: n.NetworkConfig().GetPrefixes(), MissingEngines: n.MissingEngines,
		Projects: n.ContainerProjects, Machine: resources(types.Resources{MilliCPU: 1000 * n.CPUs}),
	})
	if err != nil {
		tb.Fatal(err)
	}
	c.epochs[n.ID], c.acked[n.ID] = resp.GetEpoch(), resp.GetAcknowledgedSequence()
	c.Agents.Set(n.ID, n)
}

// Report sends a node's unsent changes. A full report also lists all its sandboxes.
func (c *Cluster) Report(tb testing.TB, n *Node, full bool) error {
	tb.Helper()
	changes := n.Changes(c.acked[n.ID])
	if full {
		over := slices.DeleteFunc(changes, func(w *nodev1.Change) bool { return w.GetSandbox().GetState() != agentv1.State_STATE_DELETED })
		changes = append(n.Current(), over...) // like a real node: all sandboxes, and the unacknowledged ends
	}
	resp, err := c.Nodes.Report(tb.Context(), &nodev1.ReportRequest{
		NodeId: string(n.ID), Epoch: c.epochs[n.ID], Changes: changes, Load: n.Load(), Full: full, Busy: n.Busy(),
		Time: timestamppb.New(time.Now().Add(c.Ahead)), Stopping: n.Stopping,
	})
	if err == nil {
		c.acked[n.ID] = resp.GetAcknowledgedSequence()
	}
	return err
}

// ReportChanges sends the given changes, whatever was sent before.
func (c *Cluster) ReportChanges(tb testing.TB, n *Node, changes []*nodev1.Change) error {
	tb.Helper()
	_, err := c.Nodes.Report(tb.Context(), &nodev1.ReportRequest{NodeId: string(n.ID), Epoch: c.epochs[n.ID], Changes: changes})
	return err
}

// Keys returns the store's API keys.
func (c *Cluster) Keys() apikeys.Keyring { return apikeys.Keyring{Store: c.Records.Store} }

// Key creates an API key with all permissions.
func (c *Cluster) Key(tb testing.TB) string {
	tb.Helper()
	return c.KeyAs(tb, types.KeyAdmin)
}

// KeyAs creates an API key with a role.
func (c *Cluster) KeyAs(tb testing.TB, role types.KeyRole) string {
	tb.Helper()
	return c.KeyIn(tb, "", role)
}

// AddProjects stores the projects that do not exist yet.
func (c *Cluster) AddProjects(tb testing.TB, projects ...types.Project) {
	tb.Helper()
	for _, p := range projects {
		if err := c.Records.CreateProject(tb.Context(), types.ProjectRecord{Name: p}); err != nil && !errors.Is(err, errdefs.ErrConflict) {
			tb.Fatal(err)
		}
	}
}

// KeyIn creates an API key in a project, and the project if necessary.
func (c *Cluster) KeyIn(tb testing.TB, p types.Project, role types.KeyRole) string {
	tb.Helper()
	c.AddProjects(tb, p)
	_, secret, err := c.Keys().CreateKey(tb.Context(), apikeys.KeyRequest{Name: "test", Role: role, Project: p})
	if err != nil {
		tb.Fatal(err)
	}
	return secret
}

// KeyID returns the ID of the key with a secret.
func (c *Cluster) KeyID(tb testing.TB, secret string) string {
	tb.Helper()
	k, err := c.Records.KeyByHash(auth.Hash(secret))
	if err != nil {
		tb.Fatal(err)
	}
	return k.ID
}

// Handler returns the API over the cluster.
func (c *Cluster) Handler() http.Handler {
	return api.New(api.Config{
		Server: c.Server, Auth: c.Keys(), Log: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry(),
	})
}

// Serve returns the URL of the API and a key for it.
func (c *Cluster) Serve(tb testing.TB) (url, key string) {
	tb.Helper()
	s := httptest.NewServer(c.Handler())
	tb.Cleanup(s.Close)
	return s.URL, c.Key(tb)
}
