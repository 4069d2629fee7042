package types

import (
	"cmp"
	"time"
)

// Resources is an amount of CPU, memory, disk and GPUs, such as a node's capacity or a sandbox's limits.
type Resources struct {
	// MilliCPU is in thousandths of a CPU core.
	MilliCPU int64 `json:"milli_cpu"`
	// MemoryBytes is the amount of RAM.
	MemoryBytes int64 `json:"memory_bytes"`
	// DiskBytes is the writable space of the root file system.
	DiskBytes int64 `json:"disk_bytes"`
	// GPUs counts whole devices.
	GPUs int64 `json:"gpus,omitempty"`
	// GPUModel is the model that a sandbox asks for, or those that a node has. It is no amount, so sums and differences have none.
	GPUModel string `json:"gpu_model,omitempty"`
}

// Add returns r + o.
func (r Resources) Add(o Resources) Resources {
	return Resources{MilliCPU: r.MilliCPU + o.MilliCPU, MemoryBytes: r.MemoryBytes + o.MemoryBytes, DiskBytes: r.DiskBytes + o.DiskBytes, GPUs: r.GPUs + o.GPUs}
}

// Sub returns r - o; parts may be negative.
func (r Resources) Sub(o Resources) Resources {
	return Resources{MilliCPU: r.MilliCPU - o.MilliCPU, MemoryBytes: r.MemoryBytes - o.MemoryBytes, DiskBytes: r.DiskBytes - o.DiskBytes, GPUs: r.GPUs - o.GPUs}
}

// Fits reports whether no amount of r exceeds that of the available resources. A lack of GPUs affects only those who need one.
func (r Resources) Fits(available Resources) bool {
	return r.MilliCPU <= available.MilliCPU && r.MemoryBytes <= available.MemoryBytes && r.DiskBytes <= available.DiskBytes && r.GPUs <= max(0, available.GPUs)
}

// Sandbox is the record of one sandbox. Pass it by value, and never modify a shared Metadata map.
type Sandbox struct {
	ID         SandboxID  `json:"id"`
	NodeID     NodeID     `json:"node_id"`
	TemplateID TemplateID `json:"template_id"`
	Project    Project    `json:"project"`
	// TemplateName is the name by which the create request specified the template.
	TemplateName string       `json:"template_name,omitempty"`
	State        SandboxState `json:"state"`
	// Cause is why it does not execute. A deleted sandbox has none.
	Cause Cause `json:"cause,omitempty"`
	// Reason explains the state to users, and may be empty. Decisions use Cause.
	Reason string `json:"reason,omitempty"`
	// Generation increases by one with each change of state or setting. A command or report with a lower one is stale.
	Generation int64             `json:"generation"`
	Resources  Resources         `json:"resources"`
	Metadata   map[string]string `json:"metadata,omitempty"`
	StartedAt  time.Time         `json:"started_at"`
	// EndAt is when the timeout expires; zero means never.
	EndAt time.Time `json:"end_at,omitzero"`
	// EndedAt is when the sandbox was removed from its node; zero until then.
	EndedAt time.Time `json:"ended_at,omitzero"`
	// Secure means that the guest agent requires an access token.
	Secure bool `json:"secure"`
	// AllowInternet means that the sandbox may open outbound connections without rules. It is false if Egress is set, so that a version that
	// does not know the rules blocks all traffic. See HasInternet.
	AllowInternet bool         `json:"allow_internet"`
	Egress        *EgressRules `json:"egress,omitempty"`
	// GuestVersion is the version of the E2B agent API that the guest agent reports.
	GuestVersion string `json:"guest_version,omitempty"`
	// AutoPause means that the timeout pauses the sandbox instead of killing it. AutoPauseKind is the kind of that checkpoint.
	AutoPause     bool           `json:"auto_pause,omitempty"`
	AutoPauseKind CheckpointKind `json:"auto_pause_kind,omitempty"`
	// PausedAt is the time of the last pause. PausedKind and PausedBytes describe its checkpoint. They are zero unless the sandbox is paused.
	PausedAt    time.Time      `json:"paused_at,omitzero"`
	PausedKind  CheckpointKind `json:"paused_kind,omitempty"`
	PausedBytes int64          `json:"paused_bytes,omitempty"`
	// Checkpoint is the ID of its checkpoint while it is paused or migrating. ImageDigest identifies its image.
	Checkpoint  string `json:"checkpoint,omitempty"`
	ImageDigest string `json:"image_digest,omitempty"`
	// Received means that a migrating sandbox has reached NodeID, but the move is not committed yet.
	Received bool `json:"received,omitempty"`
	// AutoResume means that traffic resumes the sandbox if it is paused.
	AutoResume bool `json:"auto_resume,omitempty"`
	// Timeout is the most recent timeout, and FirstTimeout is the one set at creation. 0 means never or, for FirstTimeout, unknown.
	// IdleTimeout means that the timeout is measured from the last activity.
	Timeout      time.Duration `json:"timeout,omitempty"`
	FirstTimeout time.Duration `json:"first_timeout,omitempty"`
	IdleTimeout  bool          `json:"idle_timeout,omitempty"`
	// Ports configures how the proxy reaches its ports.
	Ports Ports `json:"ports,omitzero"`
	// AgentToken is the token that a secure sandbox's guest agent requires. It is generated with the sandbox and moves with it. Clients
	// have a different token. It is empty if the agent accepts the clients' token, as in earlier versions.
	AgentToken string `json:"agent_token,omitempty"`
	// Volumes stay mounted for the sandbox's lifetime, including while it is paused.
	Volumes []VolumeMount `json:"volumes,omitempty"`
	// Address is its fixed IP address in its network; empty if it is in none.
	Address string `json:"address,omitempty"`
	// Engine is fixed for the sandbox's lifetime.
	Engine Engine `json:"engine,omitempty"`
	// Emulated means that it is in a VM on a node without KVM. Only the server sets it.
	Emulated bool `json:"emulated,omitempty"`
	// EngineVersion is the gVisor version that it last ran on; empty in records of 0.1 and 0.2. See GVisor.
	EngineVersion string `json:"engine_version,omitempty"`
	// Attempt is the Delivery.Attempt of its create or fork, if that had one.
	Attempt string `json:"attempt,omitempty"`
	// Resumes counts how often it was resumed. Nodes of 0.1 and 0.2 do not count.
	Resumes int64 `json:"resumes,omitempty"`
	// RecoveryPoint is the state to which it can return if its guest is lost. A paused sandbox has none, because it has its Checkpoint.
	RecoveryPoint RecoveryPoint `json:"recovery_point,omitzero"`
	// RecoveredAt is when it last returned to a recovery point, and RecoveredFrom is the time of that point.
	RecoveredAt   time.Time `json:"recovered_at,omitzero"`
	RecoveredFrom time.Time `json:"recovered_from,omitzero"`
	// Interrupted is the intent to run: the server resumes or recovers the sandbox as soon as it can.
	Interrupted bool `json:"interrupted,omitempty"`
	// Damaged means that its Checkpoint has failed a verification.
	Damaged bool `json:"damaged,omitempty"`
	// Loss is the latest loss of its processes. It outlasts the resume.
	Loss Loss `json:"loss,omitzero"`
}

// minWakeTimeout is the minimum timeout after an auto-resume.
const minWakeTimeout = 5 * time.Minute

// WakeTimeout returns the sandbox's timeout after an auto-resume; 0 means never. An idle timeout is unchanged.
func (b *Sandbox) WakeTimeout() time.Duration {
	timeout := cmp.Or(b.FirstTimeout, b.Timeout)
	if b.IdleTimeout || timeout <= 0 {
		return max(b.Timeout, 0)
	}
	return max(timeout, minWakeTimeout)
}

// EndAfter returns when the sandbox expires, given the time of its last activity. That is EndAt or, with an idle timeout, Timeout after
// that activity if this is later. Zero means never.
func (b *Sandbox) EndAfter(used time.Time) time.Time {
	if b.EndAt.IsZero() || !b.IdleTimeout || used.IsZero() {
		return b.EndAt
	}
	if slid := used.Add(b.Timeout); slid.After(b.EndAt) {
		return slid
	}
	return b.EndAt
}

// NodeState is a node's health and scheduling state.
type NodeState string

// The states of a node.
const (
	NodeReady    NodeState = "ready"
	NodeSuspect  NodeState = "suspect"
	NodeDown     NodeState = "down"
	NodeCordoned NodeState = "cordoned"
	NodeDraining NodeState = "draining"
	NodeDrained  NodeState = "drained"
)

// Node is a host that runs sandboxes.
type Node struct {
	ID           NodeID    `json:"id"`
	Name         string    `json:"name"`
	State        NodeState `json:"state"`
	Version      string    `json:"version"`
	Architecture string    `json:"architecture"`
	Kernel       string    `json:"kernel"`
	Engines      []string  `json:"engines"`
	// MissingEngines has the reason for each optional engine that the node lacks.
	MissingEngines map[string]string `json:"missing_engines,omitempty"`
	// EngineVersions maps each engine to its version.
	EngineVersions map[string]string `json:"engine_versions,omitempty"`
	Labels         map[string]string `json:"labels,omitempty"`
	Capacity       Resources         `json:"capacity"`
	RegisteredAt   time.Time         `json:"registered_at"`
	// Address is the HOST:PORT on which it accepts other members; empty if it is reachable only through its link to the server.
	Address string `json:"address,omitempty"`
	// CPUFeatures are the flags from /proc/cpuinfo. Machine is the host's physical resources, before overcommit and reserves.
	CPUFeatures []string  `json:"cpu_features,omitempty"`
	Machine     Resources `json:"machine,omitzero"`
	// Level is the level of the node's version.
	Level Level `json:"level,omitempty"`
	// GVisorKVM means that the node has CapabilityGVisorKVM.
	GVisorKVM bool `json:"gvisor_kvm,omitempty"`
	// Emulates means that the node runs VMs without KVM.
	Emulates bool `json:"emulates,omitempty"`
	// Projects are the projects that the node is dedicated to.
	Projects Dedication `json:"projects,omitempty"`
	// OnServer means that the node is a server's own, so that its host controls the cluster.
	OnServer bool `json:"on_server,omitempty"`
}
