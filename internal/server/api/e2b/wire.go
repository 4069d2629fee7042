package e2b

import (
	"encoding/json"
	"maps"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// contractVersion is the envd version to report when no guest has reported one. Clients reject templates without a version.
const contractVersion = "0.6.13"

// newSandbox is the body of both create routes. Unknown fields are ignored. So is mcp, because the client itself starts the gateway with a
// command in the sandbox.
type newSandbox struct {
	TemplateID          string            `json:"templateID"`
	Timeout             *int64            `json:"timeout" maximum:"2147483647"`
	Metadata            map[string]string `json:"metadata"`
	EnvVars             map[string]string `json:"envVars"`
	AllowInternetAccess *bool             `json:"allow_internet_access"`
	AutoPause           bool              `json:"autoPause"`
	AutoPauseMemory     *bool             `json:"autoPauseMemory"`
	AutoResume          struct {
		Enabled bool `json:"enabled"`
	} `json:"autoResume"`
	CPUCount               *int64 `json:"cpuCount" maximum:"1000000"`
	MemoryMB               *int64 `json:"memoryMB" maximum:"1073741824"`
	PausedRetentionSeconds *int64 `json:"pausedRetentionSeconds" maximum:"3153600000"`
	// IdleTimeout is a Cloister extension: the timeout counts from the last activity.
	IdleTimeout  bool        `json:"idleTimeout"`
	VolumeMounts []mountWire `json:"volumeMounts"`
	IAM          iamWire     `json:"iam"`
	Network      network     `json:"network"`
}

// network is the network configuration in a create request.
type network struct {
	outbound
	AllowPublicTraffic *bool   `json:"allowPublicTraffic"`
	MaskRequestHost    string  `json:"maskRequestHost"`
	HTTPSPorts         []int64 `json:"httpsPorts" maximum:"65535"`
	// ExposeLocalhostPorts is always true in Cloister.
	ExposeLocalhostPorts *bool `json:"exposeLocalhostPorts"`
}

// sandboxWire is the response to create and connect.
type sandboxWire struct {
	SandboxID          string  `json:"sandboxID"`
	TemplateID         string  `json:"templateID"`
	Alias              string  `json:"alias,omitempty"`
	ClientID           string  `json:"clientID"`
	EnvdVersion        string  `json:"envdVersion"`
	EnvdAccessToken    string  `json:"envdAccessToken,omitempty"`
	TrafficAccessToken *string `json:"trafficAccessToken"`
	Domain             *string `json:"domain"`
	CPUCount           int64   `json:"cpuCount"`
	MemoryMB           int64   `json:"memoryMB"`
}

// listedWire is an entry in a list of sandboxes.
type listedWire struct {
	SandboxID    string            `json:"sandboxID"`
	TemplateID   string            `json:"templateID"`
	Alias        string            `json:"alias,omitempty"`
	ClientID     string            `json:"clientID"`
	StartedAt    time.Time         `json:"startedAt"`
	EndAt        time.Time         `json:"endAt"`
	CPUCount     int64             `json:"cpuCount"`
	MemoryMB     int64             `json:"memoryMB"`
	DiskSizeMB   int64             `json:"diskSizeMB"`
	State        string            `json:"state"`
	EnvdVersion  string            `json:"envdVersion"`
	Metadata     map[string]string `json:"metadata"`
	VolumeMounts []mountWire       `json:"volumeMounts"`
	// The Python SDK requires both fields, even if they are null. ExpiresAt also reflects the project's retention period.
	PausedRetentionSeconds *int64     `json:"pausedRetentionSeconds"`
	ExpiresAt              *time.Time `json:"expiresAt"`
}

// detailWire is the response to get.
type detailWire struct {
	listedWire
	// Reason is a Cloister extension: why the sandbox failed or was lost.
	Reason              string        `json:"reason,omitempty"`
	EnvdAccessToken     string        `json:"envdAccessToken,omitempty"`
	Domain              *string       `json:"domain"`
	AllowInternetAccess bool          `json:"allowInternetAccess"`
	Network             networkWire   `json:"network"`
	Lifecycle           lifecycleWire `json:"lifecycle"`
	// PauseMode is what the pause saved: full or filesystem. It is empty unless the sandbox is paused.
	PauseMode string `json:"pauseMode,omitempty"`
}

type networkWire struct {
	outbound
	AllowPublicTraffic   bool     `json:"allowPublicTraffic"`
	MaskRequestHost      string   `json:"maskRequestHost,omitempty"`
	HTTPSPorts           []uint16 `json:"httpsPorts,omitempty"`
	ExposeLocalhostPorts bool     `json:"exposeLocalhostPorts"`
}

type lifecycleWire struct {
	OnTimeout  string `json:"onTimeout"`
	AutoResume bool   `json:"autoResume"`
	// IdleTimeout is a Cloister extension: EndAt moves with the sandbox's activity.
	IdleTimeout bool `json:"idleTimeout,omitempty"`
}

const mib = 1 << 20

// farFuture stands for "never" where E2B requires a time.
func farFuture() time.Time { return time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) }

// stamp truncates a time to microseconds, which every client can parse.
func stamp(t time.Time) time.Time {
	if t.IsZero() {
		return farFuture()
	}
	return t.UTC().Truncate(time.Microsecond)
}

func cpus(milli int64) int64 { return max(1, (milli+999)/1000) }

func (h *sandboxHandler) sandboxToWire(r *http.Request, b types.Sandbox) sandboxWire {
	tokens := h.router.TokensFor(b, httpio.CallerOf(r).Holder(&b))
	w := sandboxWire{
		SandboxID: string(b.ID), TemplateID: string(b.TemplateID), Alias: b.TemplateName, ClientID: string(b.NodeID),
		EnvdVersion: guestVersion(b), EnvdAccessToken: tokens.Access, Domain: h.domain,
		CPUCount: cpus(b.Resources.MilliCPU), MemoryMB: b.Resources.MemoryBytes / mib,
	}
	if tokens.Traffic != "" {
		w.TrafficAccessToken = &tokens.Traffic
	}
	return w
}

func guestVersion(b types.Sandbox) string {
	if b.GuestVersion == "" {
		return contractVersion
	}
	return b.GuestVersion
}

// endAt returns when a sandbox expires or, if it is paused, when it was paused.
func endAt(b types.Sandbox) time.Time {
	if b.State == types.StatePaused && !b.PausedAt.IsZero() {
		return stamp(b.PausedAt)
	}
	return stamp(b.EndAt)
}

func (h *sandboxHandler) listedToWire(b types.Sandbox) listedWire {
	w := listedWire{
		SandboxID: string(b.ID), TemplateID: string(b.TemplateID), Alias: b.TemplateName, ClientID: string(b.NodeID),
		StartedAt: stamp(b.StartedAt), EndAt: endAt(b), CPUCount: cpus(b.Resources.MilliCPU),
		MemoryMB: b.Resources.MemoryBytes / mib, DiskSizeMB: b.Resources.DiskBytes / mib, State: stateToWire(b.State),
		EnvdVersion: guestVersion(b), Metadata: b.Metadata, VolumeMounts: []mountWire{},
	}
	for _, m := range b.Volumes {
		w.VolumeMounts = append(w.VolumeMounts, mountWire{Name: m.Name, Path: m.Path, ReadOnly: m.ReadOnly})
	}
	if w.Metadata == nil {
		w.Metadata = map[string]string{}
	}
	if period := h.retention.SandboxPeriod(b.ID); period > 0 {
		w.PausedRetentionSeconds = new(int64(period / time.Second))
	}
	if at := h.retention.SandboxDeleteAt(&b); !at.IsZero() {
		w.ExpiresAt = new(stamp(at))
	}
	return w
}

// stateToWire maps transitional states to running or paused, the only states that E2B has. Terminal states keep their names, which clients
// treat as not running.
func stateToWire(s types.SandboxState) string {
	switch s {
	case types.StateCreating, types.StateRunning, types.StatePausing, types.StateMigrating:
		return string(types.StateRunning)
	case types.StatePaused, types.StateResuming:
		return string(types.StatePaused)
	case types.StateStopping, types.StateStopped, types.StateLost, types.StateFailed, types.StateDeleted:
	}
	return string(s)
}

func (h *sandboxHandler) detailToWire(b types.Sandbox) detailWire {
	w := detailWire{
		listedWire: h.listedToWire(b), Reason: b.Reason, Domain: h.domain,
		AllowInternetAccess: b.HasInternet(), Network: networkWire{
			AllowPublicTraffic: !b.Ports.Closed, MaskRequestHost: b.Ports.Host, HTTPSPorts: b.Ports.HTTPS.All(), ExposeLocalhostPorts: true,
		},
		Lifecycle: lifecycleWire{OnTimeout: "kill", AutoResume: b.AutoResume, IdleTimeout: b.IdleTimeout},
	}
	if b.AutoPause {
		w.Lifecycle.OnTimeout = "pause"
	}
	if b.State == types.StatePaused {
		w.PauseMode = "full"
		if b.PausedKind == types.CheckpointFiles {
			w.PauseMode = "filesystem"
		}
	}
	if b.Egress != nil {
		w.Network.AllowOut, w.Network.DenyOut, w.Network.DNSServers = b.Egress.Allow, b.Egress.Deny, b.Egress.DNSServers
	} else if !b.AllowInternet {
		w.Network.DenyOut = []string{types.AllTraffic}
	}
	return w
}

type metricWire struct {
	Timestamp     time.Time `json:"timestamp"`
	TimestampUnix int64     `json:"timestampUnix"`
	CPUCount      int64     `json:"cpuCount"`
	CPUUsedPct    float64   `json:"cpuUsedPct"`
	MemUsed       int64     `json:"memUsed"`
	MemTotal      int64     `json:"memTotal"`
	MemCache      int64     `json:"memCache"`
	DiskUsed      int64     `json:"diskUsed"`
	DiskTotal     int64     `json:"diskTotal"`
}

func metricToWire(s sandboxes.Sample) metricWire {
	return metricWire{
		Timestamp: stamp(s.Time), TimestampUnix: s.Time.Unix(), CPUCount: s.CPUCount, CPUUsedPct: s.CPUUsedPercent,
		MemUsed: s.MemoryUsedBytes, MemTotal: s.MemoryTotalBytes, MemCache: s.MemoryCacheBytes,
		DiskUsed: s.DiskUsedBytes, DiskTotal: s.DiskTotalBytes,
	}
}

type logWire struct {
	Timestamp time.Time         `json:"timestamp"`
	Level     string            `json:"level"`
	Message   string            `json:"message"`
	Fields    map[string]string `json:"fields"`
}

// lineWire is a log entry in the legacy format. Line is itself JSON.
type lineWire struct {
	Timestamp time.Time `json:"timestamp"`
	Line      string    `json:"line"`
}

func logToWire(e wire.LogEntry) logWire {
	fields := make(map[string]string, len(e.Fields)+1)
	maps.Copy(fields, e.Fields)
	if e.Logger != "" {
		fields["logger"] = e.Logger
	}
	return logWire{Timestamp: stamp(e.Time), Level: e.Level, Message: e.Message, Fields: fields}
}

func lineToWire(e wire.LogEntry) (lineWire, error) {
	line := make(map[string]string, len(e.Fields)+3)
	maps.Copy(line, e.Fields)
	line["level"], line["logger"], line["message"] = e.Level, e.Logger, e.Message
	text, err := json.Marshal(line)
	return lineWire{Timestamp: stamp(e.Time), Line: string(text)}, err
}
