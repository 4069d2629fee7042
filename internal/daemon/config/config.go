// Package config defines the daemon's settings, their defaults, their sources and their validation.
//
// A flag overrides the environment, which overrides the settings file, which overrides the default. No other package reads settings from
// the environment. A Config is not modified after Load.
package config

import (
	"crypto/x509"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"sync"
	"time"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// Config contains every setting of the daemon. A field's name tag is its flag and its key in the file, and determines its environment
// variable (CLOISTER_DATA_DIR for data-dir). The help tag is its description. A group tag starts a section of the reference page.
// A common tag lists the setting in the short help.
type Config struct {
	DataDir     string `name:"data-dir" common:"yes" group:"General" help:"directory for all of Cloister's state"`
	CacheDir    string `name:"cache-dir" help:"directory for cached downloads, which are safe to delete; default: cache in the data directory"`
	Storage     string `name:"storage" help:"storage for sandbox files: dir (the data directory), image (storage.img in it, an XFS file system on which pause, resume, snapshot and fork use reflinks instead of copies), or auto (whichever the data directory already uses; image for a new one on ext4 with xfsprogs and 24 GiB free, otherwise dir)"`
	StorageSize Size   `name:"storage-size" help:"fixed size of storage.img; can be increased later; 0 lets the image grow on demand"`
	NodeName    string `name:"node-name" common:"yes" help:"name of this host in the cluster; default: its hostname"`

	ServerOnly bool `name:"server-only" help:"make cloister run, and therefore the systemd unit, start a server without a node on a host that has not joined a cluster"`

	TrySandbox bool `name:"try-sandbox" help:"run a command in a test sandbox each time cloister up starts"`

	APIAddr        string `name:"api-addr" common:"yes" group:"Listening" help:"listen address of the E2B and /v1 APIs"`
	ProxyAddr      string `name:"proxy-addr" common:"yes" help:"listen address of the proxy for sandbox traffic; empty to use only proxies on other hosts (cloister server only)"`
	DebugAddr      string `name:"debug-addr" help:"loopback listen address for pprof and unauthenticated metrics; empty disables it"`
	MetricsAddr    string `name:"metrics-addr" common:"yes" help:"listen address for /metrics, /healthz and /readyz, without TLS or authentication; empty disables it"`
	VMSSHAddr      string `name:"vm-ssh-addr" help:"listen address of the SSH gateway, such as :3022, which gives ssh, scp and sftp access to VMs with a VM credential; empty disables it (roles with a server only)"`
	Domain         string `name:"domain" common:"yes" help:"domain for sandbox hostnames, which have the form PORT-ID.DOMAIN; may include a port; empty accepts any domain"`
	DNSAddr        string `name:"dns-addr" help:"listen address of the built-in DNS server (UDP and TCP), which resolves the names under domain; empty disables it (roles with a proxy only)"`
	PublicAPIURL   string `name:"public-api-url" help:"URL at which clients reach the API; default: derived from api-addr"`
	PublicProxyURL string `name:"public-proxy-url" help:"URL at which clients reach the proxy; default: derived from proxy-addr"`
	TLSCert        string `name:"tls-cert" common:"yes" help:"PEM file with the certificate chain for the API and proxy; reloaded when it changes"`
	TLSKey         string `name:"tls-key" common:"yes" help:"PEM file with the certificate's private key"`
	IsolatePaths   string `name:"isolate-paths" help:"give each page below /sandbox/ID/PORT/ its own browser origin, without cookies or storage: always, never, or auto, which sends a browser on the loopback address to PORT-ID.cloister.localhost instead"`
	ProxyHTTP1     string `name:"proxy-http1" help:"HTTP/1.1 implementation for sandbox traffic: fast, or standard (Go's net/http, slower)"`
	InsecureListen bool   `name:"insecure-listen" help:"allow plain HTTP on non-loopback addresses, for use behind a reverse proxy that terminates TLS"`

	TrustedProxies []string `name:"trusted-proxies" help:"addresses or CIDR ranges of your reverse proxies and load balancers; their X-Forwarded-For header gives the client address for rate limits, sessions, the audit log and sandboxes"`

	ACME          bool     `name:"acme" group:"Public certificate" help:"obtain and renew a certificate for *.DOMAIN from acme-directory, and accept that CA's terms; set it on all servers and proxies"`
	ACMEEmail     string   `name:"acme-email" help:"contact address for the account at the CA"`
	ACMEDirectory string   `name:"acme-directory" help:"directory URL of the ACME CA"`
	ACMECAFile    string   `name:"acme-ca-file" help:"PEM file with the CAs that verify acme-directory; default: those of the host"`
	ACMEDNSServer string   `name:"acme-dns-server" help:"HOST:PORT of a DNS server that receives the challenge as an RFC 2136 update; without it and acme-hook, dns-addr serves the challenge"`
	ACMEDNSKey    string   `name:"acme-dns-key" secret:"true" help:"TSIG key for acme-dns-server, as ALGORITHM:NAME:SECRET"`
	ACMEHook      string   `name:"acme-hook" help:"program that creates and deletes the challenge's TXT record; its arguments are present or cleanup, the name and the value"`
	ACMEResolvers []string `name:"acme-resolvers" help:"HOST:PORT of the DNS servers that find the zone and confirm the record, with acme-dns-server or acme-hook; default: the host's and public ones"`

	ClusterAddr       string        `name:"cluster-addr" group:"Cluster" help:"listen address of the server for members and joining hosts, secured by mutual TLS with the cluster CA; cloister up opens it after a join token is created"`
	ClusterAdvertise  string        `name:"cluster-advertise" common:"yes" help:"HOST:PORT at which other hosts reach cluster-addr; default: this host's address on the default route"`
	Proxies           []string      `name:"proxies" help:"URLs (https://HOST:PORT) of proxies that cannot connect to this server; the server connects to their link-addr instead; the port defaults to 3005 (roles with a server only)"`
	LinkAddr          string        `name:"link-addr" help:"listen address (mutual TLS) of a proxy that cannot connect to the server; list it in the server's proxies setting; if empty, the proxy connects to the server (cloister proxy only)"`
	StoreAddr         string        `name:"store-addr" help:"listen address (mutual TLS) on which servers replicate the store; it is open only in a cluster with several servers"`
	NodeAddr          string        `name:"node-addr" help:"listen address (mutual TLS) of a joined node for proxies and other nodes; if empty, the server relays the node's traffic"`
	NodeAddress       string        `name:"node-address" help:"HOST or HOST:PORT at which other hosts reach node-addr; default: this host's address on the route to the server"`
	NodeLabels        []string      `name:"node-labels" common:"yes" help:"labels of this node, as KEY=VALUE"`
	Ephemeral         bool          `name:"ephemeral" help:"this node's host may disappear, as a spot instance does: the node never has the only copy of a checkpoint, and leaves the cluster after an evacuation"`
	ShutdownDeadline  time.Duration `name:"shutdown-deadline" help:"how long the node may save sandboxes and shut down VMs when its host shuts down; 0 saves nothing"`
	ApproveServers    bool          `name:"approve-servers" help:"make each new server wait until root on a server runs cloister server approve; set it on all servers"`
	CertificateLife   time.Duration `name:"certificate-life" help:"lifetime of a member certificate; members renew it after half to two thirds of this time"`
	CertificateGrace  time.Duration `name:"certificate-grace" help:"how long after its certificate expires an offline member can reconnect without a new join token"`
	SnapshotReplicas  int           `name:"snapshot-replicas" help:"number of nodes that store each paused sandbox's checkpoint, if the cluster has that many; 1 stores it only on the sandbox's own node"`
	TemplatePlacement string        `name:"template-placement" help:"nodes that receive a template before they need it: on_demand (none), all, or a number of nodes"`

	StorageClasses []string `name:"storage-classes" group:"Volumes" help:"storage classes in addition to local, each as \"NAME DRIVER KEY=VALUE...\"; only the server's value applies"`
	StorageDirs    []string `name:"storage-dirs" help:"directories on this host, in addition to the data directory, in which storage classes may store volumes"`
	HostPaths      []string `name:"host-paths" common:"yes" help:"directories on this host that an administrator may offer as volumes, with everything below them"`
	StoragePlugins string   `name:"storage-plugins" help:"directory on this host with the plugins of the exec storage driver"`
	StorageSecrets string   `name:"storage-secrets" help:"directory on this host with the secrets that storage classes refer to, one file per secret"`

	S3Endpoint     string `name:"s3-endpoint" group:"Bucket" help:"URL of an S3-compatible service that stores copies of the checkpoints of paused sandboxes"`
	S3Bucket       string `name:"s3-bucket" help:"bucket for checkpoints; empty disables S3 storage"`
	S3Region       string `name:"s3-region" help:"region of the bucket; if empty, it is queried from the service, with us-east-1 as the fallback"`
	S3Addressing   string `name:"s3-addressing" help:"bucket addressing style: virtual (https://BUCKET.HOST), path (https://HOST/BUCKET), or auto (virtual for services that are known to use it)"`
	S3AccessKey    string `name:"s3-access-key" help:"S3 access key; if empty, requests to AWS use the host's IAM role, and requests to other services are unsigned"`
	S3SecretKey    string `name:"s3-secret-key" secret:"true" help:"S3 secret key"`
	S3SessionToken string `name:"s3-session-token" secret:"true" help:"S3 session token, for temporary credentials"`
	S3Prefix       string `name:"s3-prefix" help:"prefix for all object names in the bucket"`

	BackupTo         string        `name:"backup-to" common:"yes" group:"Backup" help:"directory or s3://BUCKET/PREFIX for backups of the server; a bucket uses the s3 settings for its endpoint and keys; empty disables scheduled backups"`
	BackupPassphrase string        `name:"backup-passphrase" common:"yes" secret:"true" help:"passphrase that encrypts backups, at least 12 characters; a restore needs it, so store a copy elsewhere"`
	BackupInterval   time.Duration `name:"backup-interval" help:"time between scheduled backups; 0 disables them"`
	BackupsKept      int           `name:"backups-kept" help:"number of scheduled backups to retain; backups that you create yourself are never deleted"`
	BackupImages     bool          `name:"backup-images" help:"include the files of VM disk images in backups"`
	BackupAll        bool          `name:"backup-all" help:"on a single server with a node, include the node's templates, snapshots, paused sandboxes, volumes and VM disks in backups"`

	DefaultTemplate  string        `name:"default-template" group:"Templates" help:"template for sandboxes that specify none; the first start builds it"`
	BaseSources      []string      `name:"base-sources" common:"yes" help:"sources of the default template, tried in order: registry reference, oci:PATH, docker-archive:PATH, dir:PATH, debian:SUITE"`
	BaseTools        bool          `name:"base-tools" help:"after building the default template from debian:SUITE, add Node.js, npm, gcc and make to it in the background"`
	ImageDirs        []string      `name:"image-dirs" help:"host directories that API callers may build templates from and push them to, with dir:PATH, oci:PATH and docker-archive:PATH; root on the server may use any directory; only the server's value applies"`
	RegistryMirrors  []string      `name:"registry-mirrors" help:"mirrors that a node tries in order before a registry, as REGISTRY=[http://]HOST[:PORT][/PATH], such as docker.io=mirror.lan:5000"`
	RegistryTimeout  time.Duration `name:"registry-timeout" help:"how long to wait for a registry's response before trying the next source"`
	RegistryUsername string        `name:"registry-username" help:"user name for the registry of base-sources"`
	RegistryPassword string        `name:"registry-password" secret:"true" help:"password or token for the registry of base-sources"`

	SandboxCPU          float64       `name:"sandbox-cpu" common:"yes" group:"Sandboxes" help:"default number of CPUs per sandbox, if the template sets none"`
	SandboxMemory       Size          `name:"sandbox-memory" common:"yes" help:"default memory per sandbox, if the template sets none; unless it is changed, the builds of E2B's SDKs get 1GiB"`
	SandboxDisk         Size          `name:"sandbox-disk" common:"yes" help:"default disk size per sandbox, if the template sets none"`
	MaxTimeout          time.Duration `name:"max-timeout" common:"yes" help:"maximum sandbox timeout that one request may set"`
	PoolMin             int           `name:"pool-min" help:"minimum number of warm sandboxes for each template in use"`
	PoolMax             int           `name:"pool-max" help:"maximum number of warm sandboxes per template; 0 disables the warm pool; above 8 CPUs, the default grows in proportion"`
	PrestartedSentries  int           `name:"parked-sentries" help:"maximum number of prestarted gVisor processes for cold starts, about 7 MiB each; the actual number follows recent peak demand; 0 disables them; above 8 CPUs, the default grows in proportion"`
	ResidentGuests      int           `name:"standing-guests" help:"maximum number of paused sandboxes that stay in RAM for a minute, for fast resume; applies to sandboxes that use up to 256 MiB, while enough memory is free; 0 disables it; above 8 CPUs, the default grows in proportion"`
	GVisorKVM           bool          `name:"gvisor-kvm" help:"boot sandboxes on gVisor's KVM platform, for bare-metal hosts; the server restores their memory only on nodes with this setting"`
	MaxConcurrentStarts int           `name:"starts-at-once" help:"maximum number of concurrent cold starts; 0 means twice the number of CPUs"`
	KernelDir           string        `name:"kernel-dir" help:"directory whose boot and lib/modules contain the guest kernel for the qemu engine; / uses the host's kernel packages"`
	MaxSandboxes        int           `name:"max-sandboxes" help:"maximum number of sandboxes on this node, including warm ones"`
	ReservedMemory      Size          `name:"reserved-memory" common:"yes" help:"host memory that is never available to sandboxes"`
	ReservedDisk        Size          `name:"reserved-disk" help:"minimum free disk space; the project that reaches it gets no new sandboxes, snapshots or uploads, and its writers are frozen; other projects may use part of it"`

	DefaultEngine     string   `name:"default-engine" help:"engine of the sandboxes whose request, template and project select none: gvisor, qemu or container; only the server's value applies"`
	RequireKVM        bool     `name:"require-kvm" help:"start no VM and no sandbox of the qemu engine on a node without KVM, where emulation is slow and is no security boundary; unless it is set to false explicitly, a node that several projects share starts none either; only the server's value applies"`
	ContainerProjects []string `name:"container-projects" help:"trusted projects that may use the container engine on this node, which then serves no other project; empty disables the engine"`
	ContainerOnServer bool     `name:"container-on-server" help:"allow container-projects on a server or a launched host, where an escape from a container compromises the whole cluster"`

	GPUs          []string `name:"gpus" common:"yes" help:"NVIDIA GPUs that this node offers to sandboxes: all, or indexes or UUIDs from nvidia-smi -L; on a single host, the project default gets them; empty disables GPUs"`
	GPUDriverRoot string   `name:"gpu-driver-root" help:"directory whose proc, dev and usr contain the NVIDIA driver"`

	OvercommitCPU      float64 `name:"overcommit-cpu" help:"CPU overcommit ratio: sandbox CPUs admitted per host CPU; idle sandboxes use no CPU time"`
	OvercommitMemory   float64 `name:"overcommit-memory" help:"memory overcommit ratio, relative to host memory minus reserved-memory; 1 disables overcommit"`
	OvercommitDisk     float64 `name:"overcommit-disk" help:"disk overcommit ratio, relative to free disk space minus reserved-disk; 1 disables overcommit"`
	OvercommitVMMemory float64 `name:"overcommit-vm-memory" help:"memory overcommit ratio for running VMs, within overcommit-memory; 0 means 1"`

	SchedulerStrategy        string        `name:"scheduler-strategy" group:"Scheduling" help:"placement strategy: spread (least loaded node), binpack (fullest node that fits), round_robin, or sticky (the node last used for the sandbox's sticky key); SIGHUP reloads the scheduler settings"`
	SchedulerSample          int           `name:"scheduler-sample" help:"number of eligible nodes that the scheduler scores for each sandbox"`
	SchedulerPrioritySelect  int           `name:"scheduler-priority-select-num" help:"number of top-scoring nodes from which the scheduler picks one; 1 always picks the best"`
	SchedulerLeastSelect     string        `name:"scheduler-least-select-name" help:"how the scheduler picks among the top-scoring nodes: random, or weighted (by score)"`
	SchedulerMaxCreating     int           `name:"scheduler-max-creating" help:"maximum number of in-flight creates per node; above it, the scheduler uses other nodes"`
	SchedulerMaxFailures     float64       `name:"scheduler-max-failures" help:"number of recent failures at which a node becomes a last resort"`
	SchedulerFailureHalfLife time.Duration `name:"scheduler-failure-half-life" help:"half-life of a node's count of recent failures"`
	SchedulerWeights         []string      `name:"scheduler-weights" help:"score weights, as NAME=NUMBER, for load, warm, creating, sandboxes, used_cpu, used_memory, image and affinity; omitted weights have their default"`
	SchedulerOvercommit      []string      `name:"scheduler-overcommit" help:"multipliers for the capacity that nodes report, as cpu=NUMBER, memory=NUMBER, disk=NUMBER; a value below 1 leaves headroom; each node still enforces its own limits"`
	SchedulerReserved        []string      `name:"scheduler-reserved" help:"capacity reserved on each node for resuming sandboxes, as cpu=NUMBER, memory=SIZE, disk=SIZE"`
	NodeHeartbeat            time.Duration `name:"node-heartbeat" help:"maximum interval between a node's heartbeats; after 3 missed heartbeats, the node is suspect and gets no new sandboxes"`
	NodeDownAfter            time.Duration `name:"node-down-after" help:"time without a heartbeat after which a node is marked down"`

	LifecyclePauseGrace time.Duration `name:"lifecycle-pause-grace" group:"Lifecycle" help:"how long in-flight requests may continue after a sandbox's timeout before the sandbox is paused"`
	LifecycleRecheck    time.Duration `name:"lifecycle-recheck" help:"interval for rechecking a sandbox that is still in use after its timeout, or whose activity reports are incomplete"`
	IdleCPU             float64       `name:"idle-cpu" help:"CPU usage, in percent of one core, at which a sandbox with an idle timeout is considered active even without traffic; 0 ignores CPU usage"`

	NetworkRange  string   `name:"network-range" common:"yes" group:"Network" help:"private IPv4 range (/12 to /24) for sandbox addresses; each sandbox uses two"`
	NetworkDeny   []string `name:"network-deny" help:"IPv4 ranges blocked for all sandboxes, in addition to loopback, link-local and cloud metadata addresses; empty allows access to the host's private networks; the resolvers are always reachable"`
	OverlayRange  string   `name:"overlay-range" help:"cluster-wide private IPv4 range (/8 to /20) for the addresses of sandboxes in networks; only the server's value applies; a new cluster replaces the default if its first host uses those addresses"`
	OverlayAddr   string   `name:"overlay-addr" help:"UDP :PORT on which this node receives WireGuard traffic for sandboxes in networks; opened when the first such sandbox starts"`
	OverlayPlain  bool     `name:"overlay-plain" help:"use unencrypted VXLAN instead of WireGuard between nodes; faster, but only for a trusted network; only the server's value applies"`
	MemberAddr    string   `name:"member-addr" help:":PORT (UDP and TCP) for gossip between hosts that share a launch token; opened only on hosts started with cloister launch"`
	OutboundHosts []string `name:"outbound-hosts" help:"HOST or HOST:PORT of registries and webhook endpoints that non-admin callers may use even though they are on this host or in a network-deny range"`
	Resolvers     []string `name:"resolvers" help:"IPv4 addresses of the DNS servers for sandboxes; default: those of the host"`
	EgressCAFile  string   `name:"egress-ca-file" help:"PEM file with CAs that verify hosts with injected headers, in addition to the CAs of the node's host"`

	DockerForwarding   bool   `name:"docker-forwarding" help:"if Docker has set the iptables FORWARD policy to DROP, append rules that accept the traffic of this node's own interfaces; false removes them"`
	SandboxConnections int    `name:"sandbox-connections" help:"maximum entries of one sandbox or VM in the host's connection tracking table; 0 waives the limit, for kernels without nft_connlimit"`
	SandboxHTTPProxy   string `name:"sandbox-http-proxy" secret:"true" help:"URL of an HTTP proxy for new sandboxes and build steps without outbound rules; they can reach it despite network-deny, and can read a password in the URL"`
	SandboxCAFile      string `name:"sandbox-ca-file" help:"PEM file with additional CAs that sandboxes and build steps trust, such as that of a proxy that intercepts TLS"`

	OIDCIssuer          string   `name:"oidc-issuer" group:"Users" help:"issuer URL of the OpenID Connect provider for single sign-on"`
	OIDCClientID        string   `name:"oidc-client-id" help:"OIDC client ID for the CLI; register it as a native client"`
	OIDCClientSecret    string   `name:"oidc-client-secret" secret:"true" help:"OIDC client secret for the CLI, for providers such as Google that require one from native clients; the API publishes it without authentication"`
	OIDCDeviceClientID  string   `name:"oidc-device-client-id" help:"OIDC client ID for login --device, if the provider requires a separate client"`
	OIDCDeviceSecret    string   `name:"oidc-device-secret" secret:"true" help:"OIDC client secret for login --device; the API publishes it without authentication"`
	OIDCConsoleClientID string   `name:"oidc-console-client-id" help:"OIDC client ID for the web console, if it differs from oidc-client-id"`
	OIDCConsoleSecret   string   `name:"oidc-console-secret" secret:"true" help:"OIDC client secret for the web console, if the client has one"`
	OIDCRoles           []string `name:"oidc-roles" help:"mapping from the provider's groups to roles: GROUP=ROLE@PROJECT, or GROUP=operator and GROUP=admin for cluster roles"`
	OIDCScopes          []string `name:"oidc-scopes" help:"scopes to request in addition to openid; default: those of profile, email and groups that the provider supports"`
	OIDCNameClaim       string   `name:"oidc-name-claim" help:"claim that a new user's name is derived from; default: preferred_username"`
	OIDCEmailClaim      string   `name:"oidc-email-claim" help:"claim with the email address; default: email"`
	OIDCGroupsClaim     string   `name:"oidc-groups-claim" help:"claim with the groups, or a path such as realm_access.roles; default: groups"`
	OIDCAllowedDomains  []string `name:"oidc-allowed-domains" help:"only accounts of these email domains may sign in; empty allows all"`
	OIDCAllowedGroups   []string `name:"oidc-allowed-groups" help:"only members of these groups may sign in; empty allows all"`

	AuthCallbackURL string `name:"auth-callback-url" help:"URL of your own authorization service, which must approve each change in addition to the role check; the change is denied if the service does not respond"`

	LogLevel        string        `name:"log-level" common:"yes" group:"Operation" help:"log level: debug, info, warn or error"`
	LogFormat       string        `name:"log-format" help:"log format: auto (text on a terminal, otherwise JSON), text or json"`
	OTLPEndpoint    string        `name:"otlp-endpoint" help:"OTLP/HTTP endpoint for OpenTelemetry traces; empty disables tracing"`
	ShutdownGrace   time.Duration `name:"shutdown-grace" help:"how long in-flight requests may continue during shutdown; streams, such as command output, are closed immediately"`
	ReloadGrace     time.Duration `name:"reload-grace" help:"how long the previous process may finish its open connections, such as running commands, after a reload or an upgrade"`
	ProxyDrainDelay time.Duration `name:"proxy-drain-delay" help:"how long a stopping proxy continues to accept connections while /readyz returns 503, so that load balancers can remove it; a second signal skips the delay (cloister proxy only)"`
	EventRetention  time.Duration `name:"events-kept" help:"retention period of events"`
	MaxEvents       int           `name:"events-kept-count" help:"maximum number of stored events"`
	AuditRetention  time.Duration `name:"audit-kept" help:"retention period of the audit log"`
	AuditSize       Size          `name:"audit-size" help:"maximum size of the audit log; the oldest entries are deleted first"`
	AuditTo         string        `name:"audit-to" help:"additional destination for the audit log, as JSON lines: file:/PATH, stdout or syslog (on this host)"`

	// passphraseFile is the file that BackupPassphrase was read from, if any.
	passphraseFile string
	// file is the settings file, if any. secretFiles are the files that secrets were read from.
	file        string
	secretFiles []string
	// overlaySet means that the operator has set OverlayRange.
	overlaySet bool
	// kvmSet means that the operator has set RequireKVM.
	kvmSet bool
}

// SharesEmulation reports whether the operator allows emulated guests on nodes that several projects share.
func (c *Config) SharesEmulation() bool { return c.kvmSet && !c.RequireKVM }

// The values of Storage.
const (
	StorageAuto  = "auto"
	StorageDir   = "dir"
	StorageImage = "image"
)

// The named values of TemplatePlacement.
const (
	PlaceOnDemand = "on_demand"
	PlaceAll      = "all"
)

// minStorageSize is the minimum StorageSize. XFS needs 300 MiB, and a template and a sandbox need more.
const minStorageSize = 512 << 20

// Default returns the default settings.
func Default() *Config {
	policy := scheduler.Policy{}.WithDefaults()
	return &Config{ //nolint:gosec // a path, not a secret
		DataDir: "/var/lib/cloister", Storage: StorageAuto, TrySandbox: true, APIAddr: "127.0.0.1:3000", ProxyAddr: "127.0.0.1:3002", ProxyHTTP1: "fast", IsolatePaths: "auto",
		ClusterAddr: ":3003", NodeAddr: ":3004", StoreAddr: ":3008", CertificateLife: types.DefaultCertificateTTL, CertificateGrace: types.DefaultCertificateGrace, SnapshotReplicas: 2, TemplatePlacement: "2", BackupAll: true,
		StoragePlugins: "/usr/lib/cloister/storage",
		ACMEDirectory:  letsEncrypt,
		KernelDir:      "/",
		DefaultEngine:  types.EngineGVisor.String(),
		StorageSecrets: "/etc/cloister/storage",
		GPUDriverRoot:  "/",
		S3Addressing:   "auto",
		BackupInterval: 24 * time.Hour, BackupsKept: 7,
		DefaultTemplate: "base", BaseTools: true, BaseSources: []string{"e2bdev/base:latest", "debian:trixie"}, RegistryTimeout: types.DefaultRegistryTimeout,
		SandboxCPU: 2, SandboxMemory: types.DefaultMemoryBytes, SandboxDisk: 10 << 30, MaxTimeout: 24 * time.Hour, IdleCPU: 10,
		PoolMin: 4, PoolMax: 32, PrestartedSentries: 12, ResidentGuests: 8, MaxSandboxes: 2000, ReservedMemory: 1 << 30, ReservedDisk: 2 << 30,
		OvercommitCPU: 200, OvercommitMemory: 4, OvercommitDisk: 40,
		SchedulerStrategy: string(policy.Strategy), SchedulerSample: policy.Sample, SchedulerPrioritySelect: policy.PrioritySelectNum, SchedulerLeastSelect: string(policy.LeastSelectName),
		SchedulerMaxCreating: 1000, SchedulerMaxFailures: policy.MaxFailures, SchedulerFailureHalfLife: policy.FailureHalfLife,
		LifecyclePauseGrace: types.DefaultPauseGrace, LifecycleRecheck: types.DefaultExpiryRecheck,
		NodeHeartbeat: 2 * time.Second, NodeDownAfter: 15 * time.Second,
		DockerForwarding: true, SandboxConnections: 4096,
		NetworkRange: "10.231.0.0/16", OverlayRange: "10.176.0.0/12", OverlayAddr: ":3006", MemberAddr: ":3007", NetworkDeny: []string{"10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16"},
		LogLevel: "info", LogFormat: "auto", ShutdownGrace: 10 * time.Second, ReloadGrace: 6 * time.Hour, ShutdownDeadline: types.DefaultEvacuationDeadline, ProxyDrainDelay: 5 * time.Second,
		EventRetention: types.DefaultEventRetention, MaxEvents: types.DefaultMaxEvents, AuditRetention: 365 * 24 * time.Hour, AuditSize: 1 << 30,
	}
}

// Flags adds a flag for each setting, and --config for the file.
func Flags(fs *pflag.FlagSet) {
	fs.String("config", "", "YAML `file` with settings [CLOISTER_CONFIG]")
	Default().register(fs)
}

// flagSpec has the parsed tags of a field of Config.
type flagSpec struct {
	field      int
	name, help string
	secret     bool
}

// flagSpecs is cached, because each start of the CLI registers the settings for a dozen commands.
var flagSpecs = sync.OnceValue(func() (all []flagSpec) { //nolint:gochecknoglobals // a cache
	for f := range reflect.TypeFor[Config]().Fields() {
		if name := f.Tag.Get("name"); f.IsExported() {
			all = append(all, flagSpec{f.Index[0], name, f.Tag.Get("help") + " [" + envName(name) + "]", isSecret(f.Tag)})
		}
	}
	return all
})

// register binds c's fields to flags in fs.
func (c *Config) register(fs *pflag.FlagSet) {
	v := reflect.ValueOf(c).Elem()
	for _, spec := range flagSpecs() {
		name, help := spec.name, spec.help
		if spec.secret {
			fs.String(name+fileSuffix, "", "`file` that contains "+name+" ["+envName(name+fileSuffix)+"]")
		}
		switch at := v.Field(spec.field).Addr().Interface().(type) {
		case *string:
			fs.StringVar(at, name, *at, help)
		case *bool:
			fs.BoolVar(at, name, *at, help)
		case *int:
			fs.IntVar(at, name, *at, help)
		case *float64:
			fs.Float64Var(at, name, *at, help)
		case *time.Duration:
			DurationVar(fs, at, name, *at, help)
		case *[]string:
			ListVar(fs, at, name, "", help)
		case *Size:
			fs.Var(at, name, help)
		default:
			panic(fmt.Sprintf("config: setting %s has a type without flag support", name))
		}
	}
}

// EgressRoots returns the certificates in EgressCAFile, or "" if it is not set.
func (c *Config) EgressRoots() (string, error) {
	if c.EgressCAFile == "" {
		return "", nil
	}
	roots, err := os.ReadFile(c.EgressCAFile)
	if err != nil {
		return "", fmt.Errorf("egress-ca-file: %w", err)
	}
	if roots = textfile.PEM(roots); !x509.NewCertPool().AppendCertsFromPEM(roots) {
		return "", fmt.Errorf("egress-ca-file %s: expected certificates in PEM format", c.EgressCAFile)
	}
	return string(roots), nil
}

// ResolverAddrs returns Resolvers as addresses; Load has checked them.
func (c *Config) ResolverAddrs() []netip.Addr {
	out := make([]netip.Addr, 0, len(c.Resolvers))
	for _, r := range c.Resolvers {
		if a, err := netip.ParseAddr(r); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// DeniedRanges returns NetworkDeny as prefixes; Load has checked it.
func (c *Config) DeniedRanges() []netip.Prefix {
	out := make([]netip.Prefix, 0, len(c.NetworkDeny))
	for _, d := range c.NetworkDeny {
		if p, err := netip.ParsePrefix(d); err == nil {
			out = append(out, p.Masked())
		}
	}
	return out
}

// Range returns NetworkRange as a prefix; Load has checked it.
func (c *Config) Range() netip.Prefix {
	return prefixOf(c.NetworkRange)
}

// Overlay returns OverlayRange as a prefix; Load has checked it.
func (c *Config) Overlay() netip.Prefix { return prefixOf(c.OverlayRange) }

func prefixOf(text string) netip.Prefix {
	p, err := netip.ParsePrefix(text)
	if err != nil {
		return netip.Prefix{}
	}
	return p.Masked()
}
