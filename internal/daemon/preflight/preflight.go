package preflight

import (
	"context"
	"net/netip"
	"path/filepath"
	"slices"
	"time"
)

// Level is the severity of a finding.
type Level string

// The levels. A host with a LevelFail finding cannot run sandboxes. LevelWarn means reduced capacity, speed or safety.
const (
	LevelOK   Level = "ok"
	LevelWarn Level = "warn"
	LevelFail Level = "fail"
)

// Finding is the result of one check.
type Finding struct {
	Check  string `json:"check"`
	Level  Level  `json:"level"`
	Detail string `json:"detail"`
	// Remedy is the suggested fix. It is set whenever Level is not ok, and sometimes as a hint.
	Remedy string `json:"remedy,omitempty"`
}

// Listener is an address that Cloister will listen on.
type Listener struct {
	// Setting is the name of the setting that it comes from, such as "api-addr".
	Setting string
	// Addr is host:port.
	Addr string
}

// Overlap is a host resource that uses addresses in the guests' range.
type Overlap struct {
	// Kind is "interface", "route", "resolver" or "node", or OverlapNetworks.
	Kind         string
	Text, Remedy string
}

// OverlapNetworks is the kind of an overlap with overlay-range. It does not prevent sandboxes from running.
const OverlapNetworks = "networks"

// Settings contains the parts of the configuration that the checks need.
type Settings struct {
	// DataDir is the data directory. It need not exist yet.
	DataDir string
	// NodeDir is the directory for sandbox files, inside DataDir. It need not exist yet.
	NodeDir string
	// Directories are the directories that Cloister creates. They need not exist yet.
	Directories []string
	// Image is true if sandbox files are, or will be, stored in storage.img.
	Image     bool
	Listeners []Listener
	// MultiHostListeners are the listeners that open only in a multi-host cluster.
	MultiHostListeners []Listener
	// UDPListeners are the UDP listeners.
	UDPListeners []Listener
	// Incoming are the ports, such as 3006/udp, that the other hosts of a cluster must reach.
	Incoming []string
	// Clustered means that other hosts need those ports now.
	Clustered bool
	// DaemonPID is the PID of a running daemon that may be using the ports, or 0.
	DaemonPID int
	// NodeRuns means that this daemon runs a node.
	NodeRuns bool
	// Node is the ID of that node.
	Node string
	// DockerForwarding means that a node exempts its links from Docker's forward policy.
	DockerForwarding bool
	// NoConnectionLimit means that the node does not need nft_connlimit.
	NoConnectionLimit bool
	// Range is the guests' address range.
	Range netip.Prefix
	// Secrets are files that only root should be able to read. Missing files are ignored.
	Secrets []string
	// Sandboxes is the planned number of sandboxes. 0 means as many as fit in memory, up to 1,000.
	Sandboxes int
	// Overlaps returns the conflicts with Range. If it is nil, the check is skipped.
	Overlaps func() ([]Overlap, error)
	// Resolvers returns the DNS servers for guests. If it is nil, the check is skipped.
	Resolvers func() []netip.Addr
	// StorageClients returns the state of the network storage clients. If it is nil, the check is skipped.
	StorageClients func() []StorageClient
	// Containers checks what the container engine needs, and returns the version of runc. If it is nil, the check is skipped.
	Containers func(context.Context) (string, error)
	// Certificate loads the configured certificate and returns its expiry time. If it is nil, the check is skipped.
	Certificate func() (time.Time, error)
}

// checkTimeout limits each check.
const checkTimeout = 20 * time.Second

// Run runs every check and returns the findings in a fixed order. It stops early if ctx is done.
func Run(ctx context.Context, s Settings) []Finding {
	if s.DataDir != "" {
		if abs, err := filepath.Abs(s.DataDir); err == nil {
			s.DataDir = abs
		}
	}
	if s.Sandboxes <= 0 {
		s.Sandboxes = plannedSandboxes(gatherMemory())
	}
	checks := []func(context.Context, Settings) []Finding{
		checkKernel, checkEnvironment, checkPrivileges, checkNamespaces, checkEngine, checkCgroups, checkContainers,
		checkMemory, checkDirectories, checkDisk, checkStorage, checkLimits,
		checkNftables, checkForwarding, checkFirewalls, checkSavedRules, checkRange, checkResolvers, checkNames, checkListeners, checkCertificate, checkSecrets,
		checkUsers, checkClock, checkTools, checkClients, checkDevices,
	}
	var out []Finding
	for _, check := range checks {
		if ctx.Err() != nil {
			break
		}
		bounded, cancel := context.WithTimeout(ctx, checkTimeout)
		out = append(out, check(bounded, s)...)
		cancel()
	}
	return out
}

// Worst returns the worst level among the findings.
func Worst(findings []Finding) Level {
	worst := LevelOK
	for _, f := range findings {
		order := []Level{LevelOK, LevelWarn, LevelFail}
		if slices.Index(order, f.Level) > slices.Index(order, worst) {
			worst = f.Level
		}
	}
	return worst
}

func ok(check, detail string) Finding { return Finding{Check: check, Level: LevelOK, Detail: detail} }

func hint(check, detail, remedy string) Finding {
	return Finding{Check: check, Level: LevelOK, Detail: detail, Remedy: remedy}
}

func warn(check, detail, remedy string) Finding {
	return Finding{Check: check, Level: LevelWarn, Detail: detail, Remedy: remedy}
}

func fail(check, detail, remedy string) Finding {
	return Finding{Check: check, Level: LevelFail, Detail: detail, Remedy: remedy}
}
