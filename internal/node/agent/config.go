package agent

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/hostinfo"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
)

// Config holds the settings of an Agent. A zero field selects its default, if it has one. The defaults of the daemon's
// settings are not repeated here.
type Config struct {
	// Name, Version, Architecture, Kernel and Labels describe the node when it registers.
	Name, Version, Architecture, Kernel string
	Labels                              map[string]string
	// Engines are the node's additional engines.
	Engines []engine.Caps
	// MissingEngines has the reason for each additional engine that the node lacks.
	MissingEngines map[string]string
	// RequireKVM receives the server's setting require-kvm at each registration. It may be nil.
	RequireKVM func(required bool)
	// Projects are the only projects that the node serves. The container engine needs at least one.
	Projects types.Dedication
	// Address returns the HOST:PORT at which other members can currently reach the node, or "" if they cannot dial it. It may be nil.
	Address func() string
	// CPUFeatures are the host's CPU flags. Default: read from the kernel.
	CPUFeatures []string
	// TokenSecret is the saved secret from which access tokens are derived. It lets the node create sandboxes before it reaches a server.
	// Registration replaces it.
	TokenSecret []byte
	// Capacity is the total that sandboxes may allocate. The journal enforces it.
	Capacity types.Resources
	// ScratchDir is a directory on the file system that stores what guests write.
	ScratchDir string
	// Resolvers returns the DNS servers of sandboxes. If it is nil, sandboxes use those of their image.
	Resolvers func() []netip.Addr
	// ProxyEnv has the proxy variables of sandboxes and build steps with unrestricted internet access.
	ProxyEnv map[string]string
	// DockerMirror is the address at which guests reach the node's mirror of Docker Hub. It may be empty.
	DockerMirror string
	// ExtraCA has PEM certificates that all sandboxes trust.
	ExtraCA string
	// NetworkPrefixes returns the node's parts of overlay-range. It may be nil.
	NetworkPrefixes func() []netip.Prefix

	// GuestArgs is the first process of a sandbox. Default: /usr/local/bin/cloister-guest.
	GuestArgs []string
	// GuestPort is the port of the guest agent. Default: 49983.
	GuestPort uint16
	// GuestVersion is the envd version that the guest agent implements. Default: 0.6.13.
	GuestVersion string

	// MaxStarting limits concurrent cold starts. Default: twice the number of CPUs.
	MaxStarting int
	// MaxWaiting limits the queue of cold starts. Default: 1,000.
	MaxWaiting int
	// CreateTimeout limits a create, including its time in the queue. Default: 60 s.
	CreateTimeout time.Duration
	// GuestTimeout limits the time from the start of a guest to the guest agent's first response. Default: 30 s.
	GuestTimeout time.Duration
	// InitTimeout limits how long a warm or resident guest takes to accept its settings, after which it is replaced. Default: 2 s.
	InitTimeout time.Duration
	// MaxPrestarted is the maximum number of prestarted sentries, which speed up cold starts.
	MaxPrestarted int
	// MaxResident is the maximum number of paused sandboxes kept in RAM for a minute, for fast resume.
	MaxResident int
	// StopTimeout limits one attempt to stop a sandbox. Default: 20 s.
	StopTimeout time.Duration

	// WarmMin and WarmMax limit the number of warm sandboxes for each recently used image and size. A WarmMax of 0 disables the pool.
	WarmMin, WarmMax int
	// WarmKeep is how long a pool is maintained after its last use. Default: 1 h.
	WarmKeep time.Duration
	// WarmIdle is how long a pool keeps its surplus after its last use. Default: 1 min.
	WarmIdle time.Duration
	// MemoryPressure reports whether the host is low on memory, in which case the warm pools are drained. Default: warmpool.MemoryPressure.
	MemoryPressure func() bool
	// RebootReason explains the sandboxes that the last reboot has lost. Default: the host had no clean shutdown.
	RebootReason string
	// MemoryLevel returns how much memory is free. Below its floor, the node stops the sandboxes that take more. It may be nil.
	MemoryLevel func() pressure.Level
	// Problems returns the known problems of the host, without blocking. It may be nil.
	Problems func() []*agentv1.HostProblem
	// SinceBoot returns the host's boot ID and monotonic clock. Default: read from the kernel.
	SinceBoot func() (id string, up time.Duration)

	// FilesDir stores build uploads and temporary build files. If it is empty, uploads and steps are rejected.
	FilesDir string
	// VolumesDir stores volumes. If it is empty, volumes are rejected.
	VolumesDir string
	// HostPaths are the roots of the directories that may be offered as volumes. DataDir is never offered.
	HostPaths []string
	DataDir   string
	// StorageDirs are additional directories that may store volumes. StoragePlugins is the directory of storage plugins.
	StorageDirs    []string
	StoragePlugins string
	// StorageSecrets is the directory with the secrets of storage servers. StorageMounts is where their file systems are mounted.
	StorageSecrets, StorageMounts string
	// MaxBuilds limits concurrent builds. Further builds are queued. Default: the number of CPUs.
	MaxBuilds int

	// PauseTimeout limits a pause, a snapshot and the restore of a rollback. Default: 5 min.
	PauseTimeout time.Duration

	// SampleInterval is the time between resource usage samples, and Samples is how many are retained per sandbox. Defaults: 5 s and 360.
	SampleInterval time.Duration
	Samples        int
	// IdleCPUPercent is the CPU usage, in percent of a core, from which a sandbox with an idle timeout is active. With 0 or less, CPU usage
	// is ignored.
	IdleCPUPercent float64
	// ReportInterval is the maximum time between reports. It is required.
	ReportInterval time.Duration
	// ReportDelay delays the report of a change. The response to the command has the same change, and the two would compete for the CPU.
	ReportDelay time.Duration
	// Retention is how long the record of a stopped sandbox is retained. It always stays until the server has acknowledged the stop.
	// Default: 10 min.
	Retention time.Duration
}

// Deps holds the dependencies of an Agent. Journal, Engine, Network, Images, Snapshots, Disk and Server are required.
type Deps struct {
	Journal *journal.Journal
	Engine  engine.Engine
	Network network
	Images  images
	Disk    *pressure.Disk
	// CPU may be nil, and then the kernel alone divides the CPUs.
	CPU engine.CPUScheduler
	// EgressFilter may be nil, and then sandboxes have empty egress logs.
	EgressFilter egressFilter
	// Snapshots stores checkpoints. The Agent calls its Recover.
	Snapshots checkpoints
	Server    nodev1connect.NodeServiceClient
	// Local is a second, in-process server that receives the same reports. Only the acknowledgments of Server let the journal drop changes.
	Local nodev1connect.NodeServiceClient
	// RememberSecret saves a new token secret from a registration, for Config.TokenSecret after a restart. If it fails, the node continues
	// and calls it again at the next registration.
	RememberSecret func(secret []byte) error
	// Peers connects to other nodes to fetch images and checkpoints. It is nil if there are none.
	Peers transfer.Peers
	// MemberOf identifies the caller of an artifact request. If it is nil, callers are unknown.
	MemberOf func(context.Context) (types.Member, bool)
	// Bucket stores checkpoints so that they survive the loss of a node. It may be nil.
	Bucket transfer.Bucket
	// Sentries has the binaries of the gVisor versions that checkpoints need. It is nil if the engine needs none.
	Sentries sentries
	// GPUs may be nil if the journal has none.
	GPUs gpuHost
	// VMs are shut down in an evacuation. It may be nil.
	VMs vms
	// Dial connects to guests. Default: a net.Dialer.
	Dial       func(ctx context.Context, network, address string) (net.Conn, error)
	Registerer prometheus.Registerer
	Logger     *slog.Logger
}

func withDefaults(c Config) Config {
	if len(c.GuestArgs) == 0 {
		c.GuestArgs = []string{"/usr/local/bin/cloister-guest"}
	}
	if c.MemoryPressure == nil {
		c.MemoryPressure = warmpool.MemoryPressure
	}
	if c.SinceBoot == nil {
		c.SinceBoot = sinceBoot
	}
	if c.CPUFeatures == nil {
		c.CPUFeatures = hostinfo.CPUFlags()
	}
	orDefault(&c.GuestVersion, "0.6.13")
	orDefault(&c.GuestPort, 49983)
	orDefault(&c.MaxStarting, 2*runtime.GOMAXPROCS(0))
	orDefault(&c.MaxWaiting, 1000)
	orDefault(&c.CreateTimeout, time.Minute)
	orDefault(&c.GuestTimeout, 30*time.Second)
	orDefault(&c.InitTimeout, 2*time.Second)
	orDefault(&c.StopTimeout, 20*time.Second)
	orDefault(&c.MaxBuilds, runtime.GOMAXPROCS(0))
	orDefault(&c.PauseTimeout, 5*time.Minute)
	orDefault(&c.WarmKeep, time.Hour)
	orDefault(&c.WarmIdle, time.Minute)
	orDefault(&c.SampleInterval, 5*time.Second)
	orDefault(&c.Samples, 360)
	orDefault(&c.Retention, 10*time.Minute)
	c.WarmMin = min(c.WarmMin, c.WarmMax)
	return c
}

func orDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}

// LacksEngine records why the node cannot offer an engine.
func (c *Config) LacksEngine(name string, why error) {
	if c.MissingEngines == nil {
		c.MissingEngines = make(map[string]string)
	}
	c.MissingEngines[name] = strings.ToValidUTF8(why.Error(), "?")
}
