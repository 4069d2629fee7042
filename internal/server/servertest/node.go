package servertest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

// GuestVersion is the guest agent version that a Node's sandboxes report.
const GuestVersion = "0.6.13"

var _ agentv1connect.AgentServiceClient = (*Node)(nil)

// Node is a fake node. It implements agent.v1 and runs nothing.
type Node struct {
	*nodeState
	*NodeBuilds

	ID       types.NodeID
	Capacity types.Resources
	// CPUs is the size of its host, or 0 for an unknown one.
	CPUs int64
	// Address is the HOST:PORT at which other members reach it, or empty.
	Address string
	// Level is sent at registration. NewNode sets the current one.
	Level types.Level
	// EngineVersion and CPUFeatures are sent at registration.
	EngineVersion string
	CPUFeatures   []string
	// MissingEngines has the reasons for the engines that it lacks.
	MissingEngines map[string]string
	// Machines means that it also has the engine that runs sandboxes in VMs.
	Machines bool
	// VMs means that it accepts VMs.
	VMs bool
	// Emulates means that it runs VMs without KVM.
	Emulates bool
	// ContainerProjects are the projects that it is dedicated to. With any, it has the container engine.
	ContainerProjects []string
	// OnServer makes it a server's own node, even with ContainerProjects.
	OnServer bool
	// NoHostDirs means that it has none of the directories that are offered as volumes.
	NoHostDirs atomic.Bool
	// Room is how many sandboxes fit, or 0 for no limit.
	Room int
	// DiskPressure is sent in its reports.
	DiskPressure string
	// MaxImages is the number of images above which it is low on disk space, or 0 for no limit.
	MaxImages int
	// Stopping makes its reports announce a shutdown.
	Stopping bool
	// NoAgentTokens gives its sandboxes no agent token of their own, like those that release 0.1 has created.
	NoAgentTokens bool

	boxes        map[string]*agentv1.Sandbox
	volumes      map[string]bool
	whileCopying func()
	volumeGrowth int64
	told         *agentv1.SetNetworksRequest
	// allocated is the sum over boxes.
	allocated types.Resources
	changes   []*nodev1.Change
	sequence  int64
	created   []*agentv1.CreateRequest
	madeIDs   []string // of created
	saved     saved
	moving    moving
	busy      []string // set by SetBusy
}

// nodeState is the state that all commands share. Its mutex guards the whole node.
type nodeState struct {
	mu          sync.Mutex
	credentials map[types.SandboxID]types.EgressCredentials
	err         error // returned by every command
	removed     []string
}

// NewNode returns a node with capacity for a few thousand sandboxes.
func NewNode(id types.NodeID) *Node {
	state := &nodeState{}
	return &Node{
		nodeState: state, NodeBuilds: &NodeBuilds{nodeState: state, builds: newBuilds()},
		ID: id, Level: types.CurrentLevel, Capacity: types.Resources{MilliCPU: 1 << 40, MemoryBytes: 1 << 60, DiskBytes: 1 << 60},
		boxes: make(map[string]*agentv1.Sandbox), volumes: make(map[string]bool),
	}
}

// Fail makes every command return err until it is called with nil.
func (n *Node) Fail(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.err = err
}

// SetBusy sets the sandboxes that the node reports as busy.
func (n *Node) SetBusy(ids ...types.SandboxID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.busy = nil
	for _, id := range ids {
		n.busy = append(n.busy, string(id))
	}
}

// Busy returns the sandboxes from SetBusy.
func (n *Node) Busy() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.busy)
}

// Created returns the create requests that the node accepted.
func (n *Node) Created() []*agentv1.CreateRequest {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]*agentv1.CreateRequest(nil), n.created...)
}

// Removed returns the digests of the images that the node was told to remove.
func (n *Node) Removed() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]string(nil), n.removed...)
}

// note records a change of a sandbox. It requires mu.
func (n *Node) note(b *agentv1.Sandbox, kind string) {
	n.sequence++
	copied, _ := proto.Clone(b).(*agentv1.Sandbox) // of the same type
	n.changes = append(n.changes, &nodev1.Change{
		Sequence: n.sequence, Time: timestamppb.Now(), Type: kind, Sandbox: copied,
	})
}

// Changes returns the changes after a sequence number.
func (n *Node) Changes(after int64) []*nodev1.Change {
	n.mu.Lock()
	defer n.mu.Unlock()
	var out []*nodev1.Change
	for _, c := range n.changes {
		if c.GetSequence() > after {
			out = append(out, c)
		}
	}
	return out
}

// Current returns the last change of each sandbox that the node has.
func (n *Node) Current() []*nodev1.Change {
	n.mu.Lock()
	defer n.mu.Unlock()
	last := make(map[string]*nodev1.Change)
	for _, c := range n.changes {
		if _, ok := n.boxes[c.GetSandbox().GetId()]; ok {
			last[c.GetSandbox().GetId()] = c
		}
	}
	return slices.Collect(maps.Values(last))
}

// Load returns the node's load. It acquires mu.
func (n *Node) Load() *agentv1.Load {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.load()
}

func (n *Node) load() *agentv1.Load {
	return &agentv1.Load{
		Capacity: resources(n.Capacity), Allocated: resources(n.allocated), Sandboxes: int32(len(n.boxes)), //nolint:gosec // a test's few
		DiskPressure: n.DiskPressure, LowDisk: n.lowDisk(),
	}
}

func resources(r types.Resources) *agentv1.Resources {
	return &agentv1.Resources{MilliCpu: r.MilliCPU, MemoryBytes: r.MemoryBytes, DiskBytes: r.DiskBytes, Gpus: r.GPUs, GpuModel: r.GPUModel}
}

func endAt(from time.Time, timeout *durationpb.Duration) *timestamppb.Timestamp {
	if timeout == nil {
		return nil
	}
	return timestamppb.New(from.Add(timeout.AsDuration()))
}

// Create implements agent.v1.
func (n *Node) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if n.err != nil {
		return nil, n.err
	}
	if err := n.obtain(req); err != nil {
		return nil, err
	}
	if err := n.admitCheckpoint(req); err != nil {
		return nil, err
	}
	if n.Room > 0 && n.runningBoxes() >= n.Room {
		return nil, connect.NewError(connect.CodeResourceExhausted, fmt.Errorf("node %s has no room", n.ID))
	}
	if key := req.GetIdempotencyKey(); key != "" {
		for i, made := range n.created {
			if b := n.boxes[n.madeIDs[i]]; b != nil && made.GetIdempotencyKey() == key {
				return &agentv1.CreateResponse{Sandbox: copyOf(b), Load: n.load()}, nil
			}
		}
	}
	now := time.Now()
	b := &agentv1.Sandbox{
		Id: string(types.NewSandboxID(n.ID)), NodeId: string(n.ID), TemplateId: req.GetTemplateId(), TemplateName: req.GetTemplateName(),
		State: agentv1.State_STATE_RUNNING, Generation: 1, Resources: req.GetResources(), Metadata: req.GetMetadata(),
		StartedAt: timestamppb.New(now), EndAt: endAt(now, req.GetTimeout()), Secure: req.GetSecure(), EngineVersion: n.EngineVersion,
		AllowInternet: req.GetAllowInternet(), GuestVersion: GuestVersion,
		AutoPause: req.GetAutoPause(), AutoPauseKind: req.GetAutoPauseKind(), AutoResume: req.GetAutoResume(), Timeout: req.GetTimeout(), ImageDigest: req.GetImageDigest(),
		IdleTimeout: req.GetIdleTimeout(), Attempt: req.GetAttempt(), FirstTimeout: req.GetTimeout(), Ports: req.GetPorts(), Project: req.GetProject(), Volumes: req.GetVolumes(), Engine: req.GetEngine(),
		NetworkAddress: n.addressFor(req.GetMetadata()), Egress: req.GetEgress(),
	}
	if !n.NoAgentTokens && req.GetOwnToken() && req.GetSecure() {
		b.AgentToken = "agent-" + b.GetId()
	}
	n.remember(b, req)
	n.boxes[b.GetId()] = b
	n.allocated = n.allocated.Add(amount(b))
	n.created = append(n.created, req)
	n.madeIDs = append(n.madeIDs, b.GetId())
	n.note(b, "started")
	return &agentv1.CreateResponse{Sandbox: copyOf(b), Load: n.load()}, nil
}

func copyOf(b *agentv1.Sandbox) *agentv1.Sandbox {
	c, _ := proto.Clone(b).(*agentv1.Sandbox) // of the same type
	return c
}

func (n *Node) find(id string) (*agentv1.Sandbox, error) {
	if n.err != nil {
		return nil, n.err
	}
	b, ok := n.boxes[id]
	if !ok {
		return nil, connect.NewError(connect.CodeNotFound, fmt.Errorf("sandbox %s is not here", id))
	}
	return b, nil
}

// Get implements agent.v1.
func (n *Node) Get(_ context.Context, req *agentv1.GetRequest) (*agentv1.GetResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	return &agentv1.GetResponse{Sandbox: copyOf(b)}, nil
}

// Kill implements agent.v1.
func (n *Node) Kill(_ context.Context, req *agentv1.KillRequest) (*agentv1.KillResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err == nil && b.GetState() == agentv1.State_STATE_MIGRATING {
		err = refused("sandbox %s is %s", b.GetId(), b.GetState())
	}
	if err == nil {
		err = meant(b, req.GetGeneration())
	}
	if err != nil {
		return nil, err
	}
	kind := "killed"
	if req.GetTimedOut() {
		kind = "timed_out"
	}
	n.end(req.GetId(), agentv1.State_STATE_DELETED, req.GetReason(), kind)
	return &agentv1.KillResponse{}, nil
}

// meant rejects a command for another generation of a sandbox. 0 matches any.
func meant(b *agentv1.Sandbox, generation int64) error {
	if generation > 0 && generation != b.GetGeneration() {
		return refused("sandbox %s has generation %d, not %d", b.GetId(), b.GetGeneration(), generation)
	}
	return nil
}

// end requires mu.
func (n *Node) end(id string, state agentv1.State, reason, kind string) {
	b := n.boxes[id]
	b.Generation++
	b.State, b.Reason, b.EndedAt = state, reason, timestamppb.Now()
	n.drop(id)
	n.note(b, kind)
}

// Crash ends a sandbox as if it had failed.
func (n *Node) Crash(id types.SandboxID, reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.end(string(id), agentv1.State_STATE_FAILED, reason, "failed")
}

// Lose drops a sandbox without reporting it, as if the node had lost its disk.
func (n *Node) Lose(id types.SandboxID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.drop(string(id))
}

// drop requires mu.
func (n *Node) drop(id string) {
	if b, ok := n.boxes[id]; ok {
		if b.GetPausedAt() == nil {
			n.allocated = n.allocated.Sub(amount(b))
		}
		delete(n.boxes, id)
	}
}

func amount(b *agentv1.Sandbox) types.Resources {
	r := b.GetResources()
	return types.Resources{MilliCPU: r.GetMilliCpu(), MemoryBytes: r.GetMemoryBytes(), DiskBytes: r.GetDiskBytes(), GPUs: r.GetGpus(), GPUModel: r.GetGpuModel()}
}

// SetTimeout implements agent.v1.
func (n *Node) SetTimeout(_ context.Context, req *agentv1.SetTimeoutRequest) (*agentv1.SetTimeoutResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	next := endAt(time.Now(), req.GetTimeout())
	earlier := next != nil && (b.GetEndAt() == nil || next.AsTime().Before(b.GetEndAt().AsTime()))
	if !req.GetExtendOnly() || !earlier {
		b.EndAt, b.Timeout = next, req.GetTimeout()
		b.Generation++
		n.note(b, "timeout_set")
	}
	return &agentv1.SetTimeoutResponse{Sandbox: copyOf(b)}, nil
}

// Metrics implements agent.v1 with two samples, a second apart.
func (n *Node) Metrics(_ context.Context, req *agentv1.MetricsRequest) (*agentv1.MetricsResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	sample := func(age time.Duration) *agentv1.MetricSample {
		return &agentv1.MetricSample{
			Time: timestamppb.New(time.Now().Add(-age)), CpuCount: 2, CpuUsedPercent: 12.5, CpuWaitedSeconds: 90, MemoryUsedBytes: 64 << 20,
			MemoryTotalBytes: b.GetResources().GetMemoryBytes(), MemoryCacheBytes: 1 << 20, DiskUsedBytes: 3 << 20,
			DiskTotalBytes: b.GetResources().GetDiskBytes(),
		}
	}
	return &agentv1.MetricsResponse{Samples: []*agentv1.MetricSample{sample(time.Second), sample(0)}}, nil
}

// Logs implements agent.v1 with one entry of each level.
func (n *Node) Logs(_ context.Context, req *agentv1.LogsRequest) (*agentv1.LogsResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	var out []*agentv1.LogEntry
	for i, level := range []string{"debug", "info", "warn", "error"} {
		at := b.GetStartedAt().AsTime().Add(time.Duration(i) * time.Second)
		if start := req.GetStart(); start != nil && at.Before(start.AsTime()) || len(out) >= int(req.GetLimit()) {
			continue
		}
		out = append(out, &agentv1.LogEntry{
			Time: timestamppb.New(at), Level: level, Logger: "process", Message: "line of " + level, Fields: map[string]string{"n": strconv.Itoa(i)},
		})
	}
	return &agentv1.LogsResponse{Entries: out}, nil
}
