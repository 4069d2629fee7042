package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/acme"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/node/vmm"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/sso"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/replication"
	"github.com/cloister-dev/cloister/internal/server/restore"
	"github.com/cloister-dev/cloister/internal/server/servers"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// serverRole is the control plane: of a single server for the life of the process, or of a leader for one term.
type serverRole struct {
	*server.Server

	host    *daemon
	store   *store.Store
	files   *serverFiles
	cluster *clusterRole
	clients *nodeClients
	expiry  *expiryLoop
	logs    *clusterLogs
	backups *backup.Service
	metrics *prometheus.Registry
	// keys admits hosts that have the launch token. It is nil unless this server was launched.
	keys *discovery.Keys
	// issuer is nil unless acme is set.
	issuer *acme.Issuer
}

// planeConfig has what differs between the control plane of a single server and that of a leader.
type planeConfig struct {
	store   *store.Store
	files   *serverFiles
	metrics *prometheus.Registry
	// id is the server's ID. self describes the server.
	id   string
	term types.Term
	self func() types.Server
	// writer stores events and usage.
	writer historyWriter
	// leader is nil on a single server.
	leader *servers.Leader
}

// buildSingleServer builds the control plane of a cluster's only server.
func (d *daemon) buildSingleServer(ctx context.Context) error {
	if err := join.CheckNotMember(d.cfg.DataDir); err != nil {
		return err
	}
	st, err := store.Open(ctx, store.Config{Dir: datadir.StoreDir(d.cfg.DataDir), Logger: d.log})
	if err != nil {
		return fmt.Errorf("open store: %w", err)
	}
	d.closers = append(d.closers, st.Close)
	if err := checkBucketSentry(ctx, st); err != nil {
		return err
	}
	files, err := d.openServerFiles(ctx, st, false)
	if err != nil {
		return err
	}
	d.closers = append(d.closers, files.history.Close)
	cfg := planeConfig{store: st, files: files, metrics: d.metrics, writer: files.history, self: d.describeSingleServer}
	clusterID, err := st.ClusterID(ctx)
	if err != nil {
		return fmt.Errorf("read the cluster ID: %w", err)
	}
	cfg.id = clusterID[:serverIDLen]
	if cfg.term.Era, err = st.Era(ctx); err == nil && restore.IsPending(d.path("server")) {
		cfg.term.Era, err = st.BeginEra(ctx, time.Now()) // members then reject the server from before the restore
		err = errors.Join(err, files.history.BeginEra(ctx, cfg.term.Era))
	}
	if err != nil {
		return fmt.Errorf("read the era: %w", err)
	}
	if d.server, err = d.newServer(ctx, &cfg); err != nil {
		return err
	}
	d.leading.Store(d.server)
	d.closers = append(d.closers, d.server.cluster.close)
	if expected, err := d.server.membersExpected(ctx); err != nil || !expected {
		return err
	}
	return d.server.cluster.Open(ctx)
}

// newServer builds a control plane. It starts no goroutines and opens no ports.
func (d *daemon) newServer(ctx context.Context, plane *planeConfig) (s *serverRole, err error) {
	s = &serverRole{host: d, store: plane.store, files: plane.files, metrics: plane.metrics, clients: &nodeClients{}}
	if s.cluster, err = d.newCluster(ctx, plane); err != nil {
		return nil, err
	}
	cfg, err := s.config(ctx, plane)
	if err != nil {
		return nil, err
	}
	if s.Server, err = server.New(ctx, cfg); err != nil {
		return nil, fmt.Errorf("build server: %w", err)
	}
	s.Templates.BaseSources = d.cfg.BaseSources
	if plane.leader != nil {
		plane.leader.Feed = replication.NewFeed(s.Cluster.Index)
	}
	s.Servers = servers.New(servers.Config{
		Cluster: s.Cluster, Store: s.store, Nodes: s.Nodes, Self: plane.self, ReadToken: s.cluster.ca.ReadToken, Grow: d.grow, Leader: plane.leader,
		ChosenOverlay: d.cfg.ChosenOverlay(), NeedsApproval: d.cfg.ApproveServers,
	})
	s.Membership.SetChosenOverlay(d.cfg.ChosenOverlay())
	s.Membership.SetKubernetes(d.inPod)
	s.APIKeys.UseServers(s.Servers)
	s.metrics.MustRegister(s.Servers.Collector(), s.Nodes.Collector())
	s.expiry, s.logs = newExpiryLoop(d.cfg, s.Server, d.log, s.metrics), newClusterLogs(s)
	if s.backups, err = s.newBackups(ctx); err != nil {
		return nil, err
	}
	if d.cfg.ACME {
		if s.issuer, err = acme.NewIssuer(d.cfg, s.store.Documents(acme.DocumentKind), d.log); err != nil {
			return nil, err
		}
		s.issuer.OnFailure = func(ctx context.Context, reason string) {
			s.Cluster.Emit(ctx, cluster.Event{Type: "certificate_failed", Message: "cannot obtain or renew the public certificate: " + reason})
		}
	}
	if d.cfg.ACME || d.cfg.TLSCert != "" {
		s.PublicCertificate = d.describePublicCertificate
	}
	s.Logs, s.Backups = s.logs, s.backups
	return s, s.buildHub(ctx)
}

// config returns the configuration of the control plane.
func (s *serverRole) config(ctx context.Context, plane *planeConfig) (server.Config, error) {
	d, st := s.host, s.store
	policy, policyErr := d.cfg.SchedulerPolicy()
	grants, grantsErr := d.cfg.Grants()
	classes, classesErr := d.cfg.Classes()
	sentries, sentriesErr := d.trustedSentries(ctx, st)
	format, err := st.Format(ctx)
	if err = errors.Join(policyErr, grantsErr, classesErr, sentriesErr, err); err != nil {
		return server.Config{}, err
	}
	cfg := server.Config{
		Store: st, Templates: st, Nodes: st, Settings: st, Policies: st, Pins: st, Secrets: st, Presences: st.MemberRecords, Keys: apikeys.Keyring{Store: st},
		Agents: s.clients, NodeFiles: s.clients.files, DialGuest: s.clients.DialGuest, VMClients: s.clients.vmService,
		NetworkRange: d.cfg.Overlay(), NetworksPreallocate: d.launched != nil, NetworksUnencrypted: d.cfg.OverlayPlain, StorageClasses: classes,
		VMSSHAddress: sshGatewayAddress(d.cfg), ImageDir: d.path("server", "images"), ConvertImage: vmm.Converter(d.path("server", "convert")), DebianImage: d.makeDebianDisk,
		ReadImageHead: vmm.HeadReader(d.path("server", "convert")),
		Provider:      ssoProvider(d.cfg), Grants: grants, Log: d.log, Limits: d.limits(), Policy: *cmp.Or(d.policy.Load(), &policy), About: d.about(sentries),
		History: events{s.files.history, plane.writer}, Records: s.files.history, Usage: usage{s.files.history, plane.writer},
		Authority: s.cluster.ca, Gate: s.cluster, CertificateTTL: d.cfg.CertificateLife, CertificateGrace: orNone(d.cfg.CertificateGrace), DialedProxies: s.cluster.proxies,
		Dir: d.path("server"), UploadDir: d.path("server", "uploads"), Webhooks: webhook.Dir(d.path("server", "webhooks")), Reserved: reservedDestinations(d.cfg), Outbound: outboundRules(d.cfg),
		SSHServer: d.binaries.sshServer,
	}
	if format >= store.FormatDocuments {
		cfg.Webhooks, cfg.Replicated = st.Documents(webhookDocuments), true
	}
	if plane.leader != nil {
		cfg.Limits.TemplatePlacement = cmp.Or(cfg.Limits.TemplatePlacement, minTemplateCopies)
		cfg.FetchUpload = plane.leader.Standby.FetchUpload
		cfg.ReplicateImage = func(ctx context.Context, digest, path string) (func(), error) {
			return s.Servers.ReplicateImage(ctx, digest, path)
		}
	}
	return cfg, nil
}

// minTemplateCopies is the number of nodes that have each template in a cluster with several servers, so that any one host can fail.
const minTemplateCopies = 2

// The kinds of store.Documents.
const (
	webhookDocuments = "webhooks"
	serverDocuments  = "server"
)

// limits returns the server's limits.
func (d *daemon) limits() cluster.Limits {
	return cluster.Limits{
		MaxTimeout:        d.cfg.MaxTimeout,
		EventRetention:    d.cfg.EventRetention,
		DefaultResources:  defaultResources(d.cfg),
		SuspectAfter:      d.cfg.SuspectAfter(),
		DownAfter:         d.cfg.NodeDownAfter,
		SnapshotReplicas:  d.cfg.SnapshotReplicas,
		Bucket:            d.cfg.S3Bucket != "",
		ImageDirs:         d.cfg.ImageDirs,
		ReservedDisk:      int64(d.cfg.ReservedDisk),
		TemplatePlacement: d.cfg.PlacementCount(),
		DefaultEngine:     d.cfg.DefaultEngine,
		RequireKVM:        d.cfg.RequireKVM,
		ShareEmulation:    d.cfg.SharesEmulation(),
	}
}

// ssoProvider returns the OIDC provider, or nil if none is configured.
func ssoProvider(cfg *config.Config) users.Provider {
	if cfg.OIDCIssuer == "" {
		return nil
	}
	return sso.NewVerifier(sso.Config{
		SSOClients: types.SSOClients{
			Issuer: cfg.OIDCIssuer, Scopes: cfg.OIDCScopes,
			CLI:       types.SSOClient{ID: cfg.OIDCClientID, Secret: cfg.OIDCClientSecret},
			DeviceCLI: types.SSOClient{ID: cfg.OIDCDeviceClientID, Secret: cfg.OIDCDeviceSecret},
		},
		Console:   types.SSOClient{ID: cfg.OIDCConsoleClientID, Secret: cfg.OIDCConsoleSecret},
		NameClaim: cfg.OIDCNameClaim, EmailClaim: cfg.OIDCEmailClaim, GroupsClaim: cfg.OIDCGroupsClaim,
		AllowedDomains: cfg.OIDCAllowedDomains, AllowedGroups: cfg.OIDCAllowedGroups,
	})
}

func defaultResources(cfg *config.Config) types.Resources {
	return types.Resources{
		MilliCPU:    int64(cfg.SandboxCPU * 1000),
		MemoryBytes: int64(cfg.SandboxMemory),
		DiskBytes:   int64(cfg.SandboxDisk),
	}
}

func (s *serverRole) start(ctx context.Context, loops *errgroup.Group) {
	loops.Go(func() error { return s.store.Run(ctx) })
	loops.Go(func() error { return s.Run(ctx) })
	for _, run := range []func(context.Context){s.backups.Run, s.expiry.run, s.Servers.Run} {
		loops.Go(func() error { run(ctx); return nil })
	}
	if s.issuer != nil {
		loops.Go(func() error { s.issuer.Run(ctx); return nil })
	}
	s.cluster.start(ctx, loops)
}

// orNone converts certificate-grace for the server, for which 0 means the default and -1 means none.
func orNone(grace time.Duration) time.Duration {
	if grace == 0 {
		return -1
	}
	return grace
}

// about returns the information that the server reports about itself.
func (d *daemon) about(sentries []string) cluster.About {
	return cluster.About{
		Version: d.version, APIURL: d.cfg.PublicAPIURL, ProxyURL: d.cfg.PublicProxyURL, BrowserURL: d.cfg.BrowserURL(), Domain: d.cfg.Domain,
		Sentries: sentries, Ready: d.ready.Load,
	}
}
