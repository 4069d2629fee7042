// Package server assembles the control plane from its subpackages. New constructs them in dependency order: each component imports only the
// ones before it.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/ceiling"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/holders"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/liveness"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/restore"
	"github.com/cloister-dev/cloister/internal/server/retention"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/secrets"
	"github.com/cloister-dev/cloister/internal/server/servers"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/utilization"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
	"github.com/cloister-dev/cloister/internal/server/volumes"
	"github.com/cloister-dev/cloister/internal/server/watch"
	"github.com/cloister-dev/cloister/internal/server/webhook"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// clusterSecrets returns a cluster secret, creating it on first use.
type clusterSecrets interface {
	Secret(ctx context.Context, name string, size int) ([]byte, error)
}

// Config configures a Server. Policy and About are optional, as are the fields whose comments say so.
type Config struct {
	Agents cluster.Agents
	// Store is nil on a node, which then has no projects, users, volumes, networks, VMs, workshops or secrets, and moves no sandboxes.
	Store *store.Store
	// A node has its own implementation of these records. On a server, they are in Store. Pins has the results of idempotent requests.
	Templates templates.TemplateRecords
	Nodes     nodes.NodeRecords
	Settings  nodes.SettingsRecords
	Policies  nodes.PolicyRecords
	Pins      sandboxes.Pins
	Secrets   clusterSecrets
	Keys      apikeys.Records

	Reserved projects.Reserved // optional
	// NetworkRange has the addresses of the sandbox networks.
	NetworkRange netip.Prefix
	// NetworksPreallocate assigns address ranges to nodes before the first network exists.
	NetworksPreallocate bool
	// NetworksUnencrypted disables the encryption of network traffic between nodes.
	NetworksUnencrypted bool
	// StorageClasses are the classes from the daemon's settings.
	StorageClasses []types.StorageClass
	// NodeFiles connects to the file service of nodes, for volume content.
	NodeFiles volumes.HTTPClient
	// DialGuest connects to sandbox ports for the console. If it is nil, the console has no terminals or file browser.
	DialGuest guestio.Dial
	// SSHServer reads the SSH server that runs in sandboxes. If it is nil, they have no SSH.
	SSHServer guestio.ReadBinary
	// VMClients sends VM commands to nodes. ImageDir has the disk images.
	VMClients vms.ServiceClient
	ImageDir  string
	// VMSSHAddress is the HOST:PORT of the SSH gateway for VMs, or empty if it is disabled.
	VMSSHAddress string
	// ConvertImage converts disk images from other formats. It may be nil.
	ConvertImage vmimages.Convert
	// ReadImageHead reads the partition tables of qcow2 images. It may be nil.
	ReadImageHead vmimages.ReadHead
	// ReplicateImage copies a new disk image to the other servers. It is nil on a single server.
	ReplicateImage vmimages.Replicate
	// DebianImage builds disk images from Debian packages. It may be nil.
	DebianImage vmimages.Debian
	// Usage stores project usage. If it is nil, as on a node, usage is not recorded.
	Usage projects.UsageRecords
	// Provider is the SSO identity provider, or nil. Grants maps its groups to roles.
	Provider users.Provider
	Grants   []types.Grant
	History  cluster.History
	Records  sandboxes.RecordReader
	Log      *slog.Logger
	Limits   cluster.Limits
	Policy   scheduler.Policy
	About    cluster.About
	// Authority and Gate must both be set for hosts to join. CertificateTTL is the lifetime of a member certificate: 24 h by default.
	Authority      membership.Authority
	Gate           membership.Gate
	CertificateTTL time.Duration
	// CertificateGrace is how long after its certificate expires a member can reconnect without a new token: 7 days by default.
	CertificateGrace time.Duration
	// Presences stores which nodes and proxies are online. If it is nil, only those that report to this process count.
	Presences *store.MemberRecords
	// DialedProxies are the addresses of the proxies that this server dials, as passed to ProxyReached. No sandbox counts as idle until each of
	// them has reported.
	DialedProxies []string
	// Random is the scheduler's source of randomness, or nil for a randomly seeded one. Calls to it are serialized.
	Random scheduler.Source
	// Dir is the directory of the server's state. It is empty on a node.
	Dir string
	// UploadDir stores the files that builds copy from. It is created with the first upload.
	UploadDir string
	// FetchUpload is nil on a single server.
	FetchUpload templates.FetchUpload
	// Webhooks stores the webhooks, which are disabled if it is nil. Outbound restricts the connections made on behalf of callers other
	// than cluster administrators.
	Webhooks webhook.Records
	Outbound safedial.Rules
	// Replicated means that the store has or had several servers. It then also has the lost sandboxes.
	Replicated bool
	// Lookup resolves the names of egress proxies. The default is the host's resolver.
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Server has the components of the control plane.
type Server struct {
	Cluster    *cluster.Cluster
	Templates  *templates.Manager
	Images     *imagecache.Cache
	Volumes    *volumes.Manager
	Admission  *admission.Controller
	Networks   *networks.Manager
	VMImages   *vmimages.Manager
	VMs        *vms.Manager
	Liveness   *liveness.Tracker
	Membership *membership.Manager
	APIKeys    *apikeys.Manager
	Users      *users.Manager
	Projects   *projects.Manager
	Webhooks   *webhook.Manager
	Secrets    *secrets.Manager
	Injection  *injection.Manager
	Ceilings   *ceiling.Manager
	Retention  *retention.Manager
	Watch      *watch.Hub
	Routing    *routing.Router
	Sandboxes  *sandboxes.Manager
	GuestIO    *guestio.Connector
	Workshops  *workshop.Manager
	Migration  *migration.Migrator
	Nodes      *nodes.Manager
	// Utilization has the recent resource use of the nodes.
	Utilization *utilization.History
	// Servers is set by the daemon. It is nil on a node.
	Servers *servers.Manager
	Restore *restore.Manager
	// Logs and Backups are set by the daemon of a server, and nil on a node.
	Logs    Logs
	Backups Backups
	// PublicCertificate is set by the daemon of a server that has one.
	PublicCertificate func() PublicCertificate
}

// New returns a Server with the stored nodes and an empty sandbox index. It reads the store and starts no goroutines.
func New(ctx context.Context, cfg Config) (*Server, error) {
	if err := cfg.Limits.Check(); err != nil {
		return nil, err
	}
	keys, err := readSecrets(ctx, &cfg)
	if err != nil {
		return nil, err
	}
	s := &Server{Webhooks: webhook.New(webhook.Config{Records: cfg.Webhooks, History: cfg.History, Outbound: cfg.Outbound, Log: cfg.Log}), Watch: watch.New()}
	if err := s.loadCluster(ctx, &cfg, &keys); err != nil {
		return nil, err
	}
	records := limitRecords(cfg.Store, s.Cluster)
	s.Cluster.Index.Watch(func(e *cluster.Entry) { s.Watch.Sandbox(&e.Sandbox) })
	s.setUpTemplates(&cfg, keys.uploads)
	s.Volumes = volumes.New(s.Cluster, volumes.Config{Records: records.volumes, Classes: cfg.StorageClasses, Secret: keys.volumes, HTTPClient: cfg.NodeFiles})
	s.Admission = admission.New(s.Cluster, s.Templates, s.Volumes)
	if s.Networks, err = networks.New(ctx, s.Cluster, networks.Config{Records: records.networks, Range: cfg.NetworkRange, Eager: cfg.NetworksPreallocate, Plain: cfg.NetworksUnencrypted}); err != nil {
		return nil, err
	}
	s.setUpVMs(&cfg, records, keys.vms)
	s.Liveness = liveness.New(s.Cluster, cfg.Presences)
	s.Membership = membership.New(s.Cluster, s.Templates, s.Liveness, membership.Config{
		Store: cfg.Store, Authority: cfg.Authority, Gate: cfg.Gate,
		CertificateTTL: cfg.CertificateTTL, CertificateGrace: cfg.CertificateGrace,
	})
	s.APIKeys = apikeys.New(s.Cluster, cfg.Keys, s.Membership)
	s.Users = users.New(s.Cluster, s.APIKeys, users.Config{Records: cfg.Store, Secret: keys.factors, Provider: cfg.Provider, Grants: cfg.Grants})
	s.Projects = projects.New(s.Cluster, s.Templates, s.Volumes, s.APIKeys, projects.Config{Users: s.Users, Networks: s.Networks, VMs: s.VMs, Images: s.VMImages, Records: cfg.Store, Usage: cfg.Usage, Reserved: cfg.Reserved})
	if err := errors.Join(s.Templates.Load(ctx), s.Templates.LoadRecipes(ctx, cfg.Store), s.Projects.Load(ctx), s.Webhooks.Load(ctx, s.Projects.Check), s.loadInjection(ctx, &cfg)); err != nil {
		return nil, err
	}
	s.Routing = routing.New(s.Cluster, s.Liveness, s.Membership, routing.Config{Secret: keys.agents, ClientSecret: keys.clients, DialedProxies: cfg.DialedProxies, Holders: holders.New(s.APIKeys, s.Users), OnListeners: s.Projects.Services.RegisterProxy})
	s.Liveness.Follow(s.Routing.Usage, s.Membership.NameOf)
	s.Sandboxes = sandboxes.New(sandboxes.Config{Cluster: s.Cluster, Admission: s.Admission, Templates: s.Templates, Images: s.Images, Volumes: s.Volumes, Networks: s.Networks, Routing: s.Routing, Injection: s.Injection, Pins: cfg.Pins, Records: cfg.Records})
	if err := s.Sandboxes.Load(ctx, cfg.Store); err != nil {
		return nil, err
	}
	s.GuestIO = guestio.New(s.Sandboxes, s.Routing, cfg.DialGuest, cfg.SSHServer)
	s.Workshops = workshop.New(s.Cluster, workshop.Config{Records: records.workshops, Templates: s.Templates, Control: s.Sandboxes, VMs: s.VMs, Guests: s.GuestIO, Files: s.VMImages})
	s.Utilization = utilization.New(s.Cluster.Nodes.List)
	s.Migration = migration.New(s.Cluster, s.Templates, s.Sandboxes, s.Volumes, s.Admission)
	s.Nodes, err = nodes.New(ctx, nodes.Config{
		Cluster: s.Cluster, Templates: s.Templates, Liveness: s.Liveness, Membership: s.Membership, Routing: s.Routing, Sandboxes: s.Sandboxes, Migration: s.Migration, Volumes: s.Volumes, Networks: s.Networks, VMs: s.VMs,
		Records: cfg.Nodes, Settings: cfg.Settings, Policies: cfg.Policies, EgressCA: s.Injection.CACertificate,
		Store: cfg.Store, Services: s.Projects.Services,
	})
	if err != nil {
		return nil, err
	}
	s.connectCallbacks()
	s.Ceilings = ceiling.New(ctx, ceiling.Config{Cluster: s.Cluster, Sandboxes: s.Sandboxes, VMs: s.VMs})
	return s, errors.Join(s.Routing.Load(ctx, cfg.Store), s.loadRestore(ctx, &cfg), s.loadRetention(ctx, &cfg))
}

func (s *Server) loadCluster(ctx context.Context, cfg *Config, keys *secretSet) error {
	known, err := cfg.Nodes.Nodes(ctx)
	if err != nil {
		return fmt.Errorf("read the known nodes: %w", err)
	}
	wanted, err := cfg.Settings.NodeSettings(ctx)
	if err != nil {
		return fmt.Errorf("read node settings: %w", err)
	}
	cfg.Random = cmp.Or[scheduler.Source](cfg.Random, rand.NewPCG(rand.Uint64(), rand.Uint64())) //nolint:gosec // only balances load
	s.Cluster, err = cluster.New(ctx, cluster.Config{
		Agents: cfg.Agents, History: s.Watch.Watch(s.Webhooks.Watch(cfg.History)), Log: cfg.Log, Limits: cfg.Limits.WithDefaults(), About: cfg.About, Policy: cfg.Policy, Random: cfg.Random,
		Store: cfg.Store, Replicated: cfg.Replicated, Nodes: known, Settings: wanted, CopySecret: keys.copies,
		GrantSecret: keys.grants,
	})
	return err
}

func (s *Server) setUpTemplates(cfg *Config, uploadSecret []byte) {
	s.Templates = templates.New(s.Cluster, cfg.Templates, cfg.UploadDir, uploadSecret)
	s.Templates.Fetch = cfg.FetchUpload
	s.Images = imagecache.New(s.Cluster, s.Templates)
}

func (s *Server) setUpVMs(cfg *Config, records limitedRecords, keySecret []byte) {
	s.VMImages = vmimages.New(s.Cluster, vmimages.Config{Records: records.vms, Workshops: records.workshops, Uploads: s.Templates, Dir: cfg.ImageDir, Outbound: cfg.Outbound, Convert: cfg.ConvertImage, ReadHead: cfg.ReadImageHead, Replicate: cfg.ReplicateImage, Debian: cfg.DebianImage})
	s.VMs = vms.New(s.Cluster, s.VMImages, vms.Config{Records: records.vms, Service: cfg.VMClients, Admission: s.Admission, Networks: s.Networks, HTTPClient: cfg.NodeFiles, KeySecret: keySecret, SSHAddress: cfg.VMSSHAddress})
}

// loadRetention must follow loadRestore.
func (s *Server) loadRetention(ctx context.Context, cfg *Config) (err error) {
	s.Retention, err = retention.New(ctx, retention.Config{
		Cluster: s.Cluster, Templates: s.Templates, Sandboxes: s.Sandboxes, Store: cfg.Store,
	})
	s.Templates.OnUse = s.Retention.Use
	return err
}

// loadInjection reads the secrets of projects and the injections of sandboxes.
func (s *Server) loadInjection(ctx context.Context, cfg *Config) (err error) {
	s.Secrets, err = secrets.New(ctx, secrets.Config{
		Store: cfg.Store, Limit: s.Cluster.Limits.MaxOf(cluster.KindSecrets), CheckProject: s.Projects.Check,
		Changed: func(ctx context.Context, p types.Project, name string) { s.Injection.SecretChanged(ctx, p, name) },
	})
	if err != nil {
		return err
	}
	s.Templates.RegistryLogin = s.Secrets.RegistryLogin
	if cfg.Lookup == nil {
		cfg.Lookup = net.DefaultResolver.LookupNetIP
	}
	s.Injection, err = injection.New(ctx, s.Cluster, injection.Config{
		Store: cfg.Store, Secrets: s.Secrets, Outbound: cfg.Outbound, Lookup: cfg.Lookup,
	})
	return err
}

// loadRestore checks for a pending restore. Otherwise it reads which nodes were online, which a backup does not record.
func (s *Server) loadRestore(ctx context.Context, cfg *Config) (err error) {
	s.Restore, err = restore.New(ctx, restore.Config{
		Dir: cfg.Dir, Store: cfg.Store, Cluster: s.Cluster, Templates: s.Templates,
		Sandboxes: s.Sandboxes, Migration: s.Migration, Volumes: s.Volumes, VMs: s.VMs, Networks: s.Networks, Projects: s.Projects,
		Workshops: s.Workshops, Images: s.VMImages, Ceilings: s.Ceilings, Secrets: s.Secrets,
		SandboxPeriod: func(id types.SandboxID) time.Duration { return s.Retention.SandboxPeriod(id) },
	})
	if err != nil || s.Cluster.Restoring.Load() {
		return err
	}
	return s.Liveness.Load(ctx)
}

// connectCallbacks gives the lower components their references to those that New creates later.
func (s *Server) connectCallbacks() {
	s.Templates.MakeRoom = s.Migration.MakeRoom
	s.Sandboxes.Mover = s.Migration
	s.Volumes.SetPauser(s.Sandboxes)
	s.Membership.UseNodes(s.Nodes)
	s.APIKeys.UseAccessSources(s.Users.Issued, s.VMs.Issued, s.Webhooks.Issued, s.Workshops.Issued)
}

// pruneEvery is the interval for evicting ended sandboxes.
const pruneEvery = time.Minute

// Run runs the background loops of all components until ctx is done, and waits for them.
func (s *Server) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(cluster.Automatic(ctx))
	g.Go(func() error { return s.Templates.Run(ctx) })
	for _, run := range []func(context.Context){s.Liveness.Run, s.Images.Run, s.Volumes.Run, s.Membership.Run, s.Projects.Run, s.Webhooks.Run, s.Watch.Run, s.Networks.Run, s.VMImages.Run, s.VMs.Run, s.Workshops.Run, s.Sandboxes.Run, s.Injection.Run, s.Routing.Run, s.Ceilings.Run, s.Retention.Run, s.Migration.Run, s.Nodes.Run, s.Restore.Run, s.Utilization.Run, s.Cluster.Lost.Run, s.prune} {
		g.Go(func() error { run(ctx); return nil })
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("run the control plane: %w", err)
	}
	return nil
}

func (s *Server) prune(ctx context.Context) {
	tick := time.NewTicker(pruneEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			s.Cluster.Index.Prune(now)
			s.Sandboxes.Prune(now)
		}
	}
}
