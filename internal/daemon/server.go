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

	host    *roles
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
func (rs *roles) buildSingleServer(ctx context.Context) error {
	if err := join.CheckNotMember(rs.cfg.DataDir); err != nil {
		return err
	}
	st, err := store.Open(ctx, store.Config{Dir: datadir.StoreDir(rs.cfg.DataDir), Logger: rs.log})
	if err != nil {
		return fmt.Errorf("open store: %w", err)
	}
	rs.closers = append(rs.closers, st.Close)
	if err := checkBucketSentry(ctx, st); err != nil {
		return err
	}
	files, err := rs.openServerFiles(ctx, st, false)
	if err != nil {
		return err
	}
	rs.closers = append(rs.closers, files.history.Close)
	cfg := planeConfig{store: st, files: files, metrics: rs.metrics, writer: files.history, self: rs.describeSingleServer}
	clusterID, err := st.ClusterID(ctx)
	if err != nil {
		return fmt.Errorf("read the cluster ID: %w", err)
	}
	cfg.id = clusterID[:serverIDLen]
	if cfg.term.Era, err = st.Era(ctx); err == nil && restore.IsPending(rs.path("server")) {
		cfg.term.Era, err = st.BeginEra(ctx, time.Now()) // members then reject the server from before the restore
		err = errors.Join(err, files.history.BeginEra(ctx, cfg.term.Era))
	}
	if err != nil {
		return fmt.Errorf("read the era: %w", err)
	}
	if rs.server, err = rs.newServer(ctx, &cfg); err != nil {
		return err
	}
	rs.leading.Store(rs.server)
	rs.closers = append(rs.closers, rs.server.cluster.close)
	if expected, err := rs.server.membersExpected(ctx); err != nil || !expected {
		return err
	}
	return rs.server.cluster.Open(ctx)
}

// newServer builds a control plane. It starts no goroutines and opens no ports.
func (rs *roles) newServer(ctx context.Context, plane *planeConfig) (s *serverRole, err error) {
	s = &serverRole{host: rs, store: plane.store, files: plane.files, metrics: plane.metrics, clients: &nodeClients{}}
	if s.cluster, err = rs.newCluster(ctx, plane); err != nil {
		return nil, err
	}
	cfg, err := s.config(ctx, plane)
	if err != nil {
		return nil, err
	}
	if s.Server, err = server.New(ctx, cfg); err != nil {
		return nil, fmt.Errorf("build server: %w", err)
	}
	s.Templates.BaseSources = rs.cfg.BaseSources
	if plane.leader != nil {
		plane.leader.Feed = replication.NewFeed(s.Cluster.Index)
	}
	s.Servers = servers.New(servers.Config{
		Cluster: s.Cluster, Store: s.store, Nodes: s.Nodes, Self: plane.self, ReadToken: s.cluster.ca.ReadToken, Grow: rs.grow, Leader: plane.leader,
		ChosenOverlay: rs.cfg.ChosenOverlay(), NeedsApproval: rs.cfg.ApproveServers,
	})
	s.Membership.SetChosenOverlay(rs.cfg.ChosenOverlay())
	s.Membership.SetKubernetes(rs.InPod)
	s.APIKeys.UseServers(s.Servers)
	s.metrics.MustRegister(s.Servers.Collector(), s.Nodes.Collector())
	s.expiry, s.logs = newExpiryLoop(rs.cfg, s.Server, rs.log, s.metrics), newClusterLogs(s)
	if s.backups, err = s.newBackups(ctx); err != nil {
		return nil, err
	}
	if rs.cfg.ACME {
		if s.issuer, err = acme.NewIssuer(rs.cfg, s.store.Documents(acme.DocumentKind), rs.log); err != nil {
			return nil, err
		}
		s.issuer.OnFailure = func(ctx context.Context, reason string) {
			s.Cluster.Emit(ctx, cluster.Event{Type: "certificate_failed", Message: "cannot obtain or renew the public certificate: " + reason})
		}
	}
	if rs.cfg.ACME || rs.cfg.TLSCert != "" {
		s.PublicCertificate = rs.describePublicCertificate
	}
	s.Logs, s.Backups = s.logs, s.backups
	return s, s.buildHub(ctx)
}

// config returns the configuration of the control plane.
func (s *serverRole) config(ctx context.Context, plane *planeConfig) (server.Config, error) {
	rs, st := s.host, s.store
	policy, policyErr := rs.cfg.SchedulerPolicy()
	grants, grantsErr := rs.cfg.Grants()
	classes, classesErr := rs.cfg.Classes()
	sentries, sentriesErr := rs.trustedSentries(ctx, st)
	format, err := st.Format(ctx)
	if err = errors.Join(policyErr, grantsErr, classesErr, sentriesErr, err); err != nil {
		return server.Config{}, err
	}
	cfg := server.Config{
		Store: st, Templates: st, Nodes: st, Settings: st, Policies: st, Pins: st, Secrets: st, Presences: st.MemberRecords, Keys: apikeys.Keyring{Store: st},
		Agents: s.clients, NodeFiles: s.clients.files, DialGuest: s.clients.DialGuest, VMClients: s.clients.vmService,
		NetworkRange: rs.cfg.Overlay(), NetworksPreallocate: rs.launched != nil, NetworksUnencrypted: rs.cfg.OverlayPlain, StorageClasses: classes,
		VMSSHAddress: sshGatewayAddress(rs.cfg), ImageDir: rs.path("server", "images"), ConvertImage: vmm.Converter(rs.path("server", "convert")), DebianImage: rs.makeDebianDisk,
		ReadImageHead: vmm.HeadReader(rs.path("server", "convert")),
		Provider:      ssoProvider(rs.cfg), Grants: grants, Log: rs.log, Limits: rs.limits(), Policy: *cmp.Or(rs.policy.Load(), &policy), About: rs.about(sentries),
		History: events{s.files.history, plane.writer}, Records: s.files.history, Usage: usage{s.files.history, plane.writer},
		Authority: s.cluster.ca, Gate: s.cluster, CertificateTTL: rs.cfg.CertificateLife, CertificateGrace: orNone(rs.cfg.CertificateGrace), DialedProxies: s.cluster.proxies,
		Dir: rs.path("server"), UploadDir: rs.path("server", "uploads"), Webhooks: webhook.Dir(rs.path("server", "webhooks")), Reserved: reservedDestinations(rs.cfg), Outbound: outboundRules(rs.cfg),
		SSHServer: rs.binaries.sshServer,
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
func (env *environment) limits() cluster.Limits {
	return cluster.Limits{
		MaxTimeout:        env.cfg.MaxTimeout,
		EventRetention:    env.cfg.EventRetention,
		DefaultResources:  defaultResources(env.cfg),
		SuspectAfter:      env.cfg.SuspectAfter(),
		DownAfter:         env.cfg.NodeDownAfter,
		SnapshotReplicas:  env.cfg.SnapshotReplicas,
		Bucket:            env.cfg.S3Bucket != "",
		ImageDirs:         env.cfg.ImageDirs,
		ReservedDisk:      int64(env.cfg.ReservedDisk),
		TemplatePlacement: env.cfg.PlacementCount(),
		DefaultEngine:     env.cfg.DefaultEngine,
		RequireKVM:        env.cfg.RequireKVM,
		ShareEmulation:    env.cfg.SharesEmulation(),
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
func (rs *roles) about(sentries []string) cluster.About {
	return cluster.About{
		Version: rs.Version, APIURL: rs.cfg.PublicAPIURL, ProxyURL: rs.cfg.PublicProxyURL, BrowserURL: rs.cfg.BrowserURL(), Domain: rs.cfg.Domain,
		Sentries: sentries, Ready: rs.ready.Load,
	}
}
