package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Resources is an amount of CPU, memory, disk and GPUs.
type Resources struct {
	MilliCPU    int64 `json:"milli_cpu"`
	MemoryBytes int64 `json:"memory_bytes"`
	DiskBytes   int64 `json:"disk_bytes"`
	// GPUs counts whole devices. In a request, 0 inherits the number, and [NoGPUs] asks for none.
	GPUs int64 `json:"gpus,omitempty"`
	// GPUModel has words of the model that a sandbox needs, such as "h100". In a node's capacity, it has the full names.
	GPUModel string `json:"gpu_model,omitempty"`
}

// NoGPUs is the value of [Resources].GPUs that overrides the GPUs of a template or a sandbox.
const NoGPUs = -1

// Node is a host that runs sandboxes and VMs.
type Node struct {
	ID           string            `json:"id"`
	Name         string            `json:"name"`
	State        string            `json:"state"`
	Version      string            `json:"version"`
	Architecture string            `json:"architecture"`
	Kernel       string            `json:"kernel"`
	Engines      []string          `json:"engines"`
	Labels       map[string]string `json:"labels,omitempty"`
	Capacity     Resources         `json:"capacity"`
	Allocated    Resources         `json:"allocated"`
	Sandboxes    int               `json:"sandboxes"`
	Warm         int               `json:"warm"`
	RegisteredAt time.Time         `json:"registered_at"`
	LastSeenAt   time.Time         `json:"last_seen_at"`
	// ContainerProjects are the projects that may use the node's container engine. If there are any, it serves no other project.
	ContainerProjects []string `json:"container_projects,omitempty"`
	// AllowedProjects limits the node's setting container-projects. It is empty if there is no limit.
	AllowedProjects []string `json:"allowed_projects,omitempty"`
	// Creating counts the creates in flight.
	Creating int `json:"creating"`
	// StateAt is the time of the last state change.
	StateAt time.Time `json:"state_at"`
	// OwnLabels are the labels that an administrator has set. Labels includes them.
	OwnLabels map[string]string `json:"own_labels,omitempty"`
	Taints    []Taint           `json:"taints,omitempty"`
	// Cordoned reports that the node receives no new sandboxes, in any state. CordonReason explains why.
	Cordoned     bool   `json:"cordoned"`
	CordonReason string `json:"cordon_reason,omitempty"`
	// CordonOwner is "upgrade" or "kubernetes" if that has cordoned the node and will uncordon it. It is empty for an operator.
	CordonOwner string `json:"cordon_owner,omitempty"`
	// Failures is the decayed count of the node's recent failures.
	Failures float64 `json:"failures,omitempty"`
	// UsedCPU, UsedMemory and UsedDisk are the host's utilization, 0 to 1.
	UsedCPU    float64 `json:"used_cpu"`
	UsedMemory float64 `json:"used_memory"`
	UsedDisk   float64 `json:"used_disk"`
	// Contention is the share of the last seconds that the node's busy sandboxes have waited for a CPU, 0 to 1. Their work takes
	// 1/(1-Contention) times as long. It is nil for nodes before 0.6.
	Contention *float64 `json:"contention,omitempty"`
	// DiskPressure is set if the node rejects new sandboxes for lack of disk space.
	DiskPressure string `json:"disk_pressure,omitempty"`
	// Problems are the results of the node's periodic checks of its host.
	Problems []HostProblem `json:"problems,omitempty"`
	// ClockAheadSeconds is the offset of the node's clock from the server's. It is 0 if the offset is harmless.
	ClockAheadSeconds float64 `json:"clock_ahead_seconds,omitempty"`
	// Address is where the node accepts connections from other members. It is empty if the node is reachable only through the server.
	Address     string   `json:"address,omitempty"`
	CPUFeatures []string `json:"cpu_features,omitempty"`
	// Machine is the host's physical capacity, before overcommit and reservations.
	Machine Resources `json:"machine"`
	// Drain is set once a drain has started.
	Drain *Drain `json:"drain,omitempty"`
	// VMs counts the VMs whose disks are on the node. VMMemoryBytes is the memory of those that are on.
	VMs           int   `json:"vms,omitempty"`
	VMMemoryBytes int64 `json:"vm_memory_bytes,omitempty"`
	// VMMemoryLimitBytes limits VMMemoryBytes. It is 0 if only Capacity applies.
	VMMemoryLimitBytes int64 `json:"vm_memory_limit_bytes,omitempty"`
}

// HostProblem is a condition of a node's host that impairs its sandboxes.
type HostProblem struct {
	// Check is the name of the check in `cloister doctor`.
	Check  string `json:"check"`
	Detail string `json:"detail"`
	Remedy string `json:"remedy"`
}

// Taint prevents a node from receiving sandboxes that do not tolerate it.
type Taint struct {
	Key   string `json:"key"`
	Value string `json:"value,omitempty"`
	// Effect is "NoSchedule" or "PreferNoSchedule". In a removal, an empty effect matches both.
	Effect string `json:"effect,omitempty"`
}

// UpdateNodeRequest is the body of PATCH /v1/nodes/{id}. Omitted fields are unchanged.
type UpdateNodeRequest struct {
	// Labels sets labels. A nil value deletes the label.
	Labels map[string]*string `json:"labels,omitempty"`
	// AddTaints adds taints, and replaces those with the same key and effect.
	AddTaints    []Taint `json:"add_taints,omitempty"`
	RemoveTaints []Taint `json:"remove_taints,omitempty"`
	// Cordoned stops or resumes the scheduling of new sandboxes on the node. Reason is shown while it is cordoned.
	Cordoned *bool  `json:"cordoned,omitempty"`
	Reason   string `json:"reason,omitempty"`
	// CordonOwner sets [Node.CordonOwner]. Operators leave it empty.
	CordonOwner string `json:"cordon_owner,omitempty"`
}

// ListNodes returns all nodes, sorted by name.
func (c *Client) ListNodes(ctx context.Context) ([]Node, error) {
	return get[[]Node](ctx, c, "/v1/nodes")
}

// GetNode returns a node by ID or name.
func (c *Client) GetNode(ctx context.Context, idOrName string) (Node, error) {
	return get[Node](ctx, c, "/v1/nodes/"+url.PathEscape(idOrName))
}

// UpdateNode changes a node's labels, taints or cordon, and returns the node.
func (c *Client) UpdateNode(ctx context.Context, idOrName string, u UpdateNodeRequest) (Node, error) {
	var out Node
	_, err := c.call(ctx, http.MethodPatch, "/v1/nodes/"+url.PathEscape(idOrName), u, &out)
	return out, err
}

// AllowProjectsRequest is the body of PUT /v1/nodes/{id}/allowed-projects. Set exactly one field.
type AllowProjectsRequest struct {
	// Projects must include those that the node serves now.
	Projects []string `json:"projects,omitempty"`
	// All removes the limit.
	All bool `json:"all,omitempty"`
}

// AllowProjects sets the projects that a dedicated node may serve, and returns the node.
func (c *Client) AllowProjects(ctx context.Context, idOrName string, r AllowProjectsRequest) (Node, error) {
	var out Node
	_, err := c.call(ctx, http.MethodPut, "/v1/nodes/"+url.PathEscape(idOrName)+"/allowed-projects", r, &out)
	return out, err
}

// Drain is the progress of a node's drain.
type Drain struct {
	StartedAt time.Time `json:"started_at"`
	// Deadline is when the drain fails. With Force, the remaining sandboxes are killed then.
	Deadline time.Time `json:"deadline,omitzero"`
	// DoneAt is when the drain completed or failed. Error is the reason for a failure.
	DoneAt time.Time `json:"done_at,omitzero"`
	Error  string    `json:"error,omitempty"`
	Force  bool      `json:"force"`
	All    bool      `json:"all,omitempty"`
	// Moved, Ended and Left count the moved, killed and remaining sandboxes.
	Moved int `json:"moved"`
	Ended int `json:"ended"`
	Left  int `json:"left"`
	// MovedVolumes counts the node-local volumes that were moved, and MovedVMs the VMs.
	MovedVolumes int `json:"moved_volumes,omitempty"`
	MovedVMs     int `json:"moved_vms,omitempty"`
	// Stuck explains why no sandbox can move at present. It is empty while the drain progresses.
	Stuck string `json:"stuck,omitempty"`
	// Waiting lists what else the drain waits for.
	Waiting []string `json:"waiting,omitempty"`
	// Failed lists the sandboxes whose last move failed.
	Failed []DrainFailure `json:"failed,omitempty"`
}

// DrainFailure is the reason why a sandbox did not move.
type DrainFailure struct {
	ID     string `json:"id"`
	Reason string `json:"reason"`
}

// DrainNodeRequest is the body of POST /v1/nodes/{id}/drain.
type DrainNodeRequest struct {
	// TimeoutSeconds limits the drain. 0 means no limit.
	TimeoutSeconds int64 `json:"timeout_seconds,omitempty"`
	// MaxParallel limits the concurrent moves. 0 means 4.
	MaxParallel int `json:"max_parallel,omitempty"`
	// Force kills the sandboxes that cannot move.
	Force  bool   `json:"force,omitempty"`
	Reason string `json:"reason,omitempty"`
	// CordonOwner sets [Node.CordonOwner]. Operators leave it empty.
	CordonOwner string `json:"cordon_owner,omitempty"`
	// All also moves the VMs, and the local volumes that sandboxes mount.
	All bool `json:"all,omitempty"`
}

// DrainNode starts to move a node's sandboxes to other nodes, and returns immediately. [Client.GetNode] reports the progress.
func (c *Client) DrainNode(ctx context.Context, idOrName string, d DrainNodeRequest) (Node, error) {
	var out Node
	_, err := c.call(ctx, http.MethodPost, "/v1/nodes/"+url.PathEscape(idOrName)+"/drain", d, &out)
	return out, err
}

// DrainStep is what a drain would do with one object.
type DrainStep struct {
	// Kind is sandbox, volume or vm.
	Kind string `json:"kind"`
	ID   string `json:"id"`
	Name string `json:"name,omitempty"`
	// Action is move, stay or kill.
	Action string `json:"action"`
	// Reason is why the object would not move.
	Reason string `json:"reason,omitempty"`
}

// PlanDrain returns what [Client.DrainNode] would do now. It uses only the fields All and Force, and changes nothing.
func (c *Client) PlanDrain(ctx context.Context, idOrName string, d DrainNodeRequest) ([]DrainStep, error) {
	query := url.Values{"all": {strconv.FormatBool(d.All)}, "force": {strconv.FormatBool(d.Force)}}
	return get[[]DrainStep](ctx, c, "/v1/nodes/"+url.PathEscape(idOrName)+"/drain-plan?"+query.Encode())
}

// RemoveNode removes a node from the cluster. With force, it also removes a node that has sandboxes, which are killed.
func (c *Client) RemoveNode(ctx context.Context, idOrName string, force bool) error {
	path := "/v1/nodes/" + url.PathEscape(idOrName)
	if force {
		path += "?force=true"
	}
	_, err := c.call(ctx, http.MethodDelete, path, nil, nil)
	return err
}
