package scheduler

import (
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Node is the scheduler's view of a node.
type Node struct {
	ID types.NodeID
	// Name is used in explanations. It defaults to the ID.
	Name  string
	State types.NodeState
	// Cordoned means that the node must receive no new sandboxes.
	Cordoned bool
	Labels   map[string]string
	Taints   []types.Taint
	Engines  []string
	// MissingEngines has the reasons for the engines that it lacks.
	MissingEngines map[string]string
	// Projects are the projects that it is dedicated to.
	Projects types.Dedication
	// Compat has the properties that a checkpoint must be compatible with.
	Compat *types.Compatibility
	// Images has the digests of the node's images and the IDs of its checkpoints.
	Images map[string]struct{}
	// Capacity is the node's resources before overcommit.
	Capacity types.Resources
	// Allocated is the total resources of its sandboxes, including those being created.
	Allocated types.Resources
	// Sandboxes, Creating and Warm count its sandboxes, in-flight creates and warm sandboxes.
	Sandboxes int
	Creating  int
	Warm      int
	// MaxSandboxes limits Sandboxes, unless it is 0.
	MaxSandboxes int
	// RunQueue is the host's load average per CPU, or 0 if unknown.
	RunQueue float64
	// Contention is the share of their time that its busy guests wait for a CPU, from 0 to 1, or nil if unknown.
	Contention *float64
	// Arrivals counts the sandboxes that RunQueue and Contention may not show yet.
	Arrivals Arrivals
	// HostMilliCPU is the host's physical CPUs.
	HostMilliCPU int64
	// Problem names a check that the host fails, if there is one.
	Problem string
	// UsedCPU and UsedMemory are the host's utilization from 0 to 1, or 0 if unknown.
	UsedCPU    float64
	UsedMemory float64
	// DiskPressure explains why the node is low on disk space. It is empty if there is enough.
	DiskPressure string
	Reserve      Reserve
	// Failures counts the node's recent failures.
	Failures Failures
}

// Snapshot is the cluster at one moment. Place only reads it.
type Snapshot struct {
	Nodes  []Node
	Policy Policy
}

// Source supplies randomness for sampling. *rand.PCG from math/rand/v2 implements it.
type Source interface{ Uint64() uint64 }

// Request describes the sandbox to place.
type Request struct {
	Resources types.Resources
	// Project must be one that the node serves, unless AnyProject is set.
	Project    types.Project
	AnyProject bool
	// VMs is set if the request is for a VM.
	VMs *VMHosts
	// Engine must be one of the node's engines; empty accepts any.
	Engine string
	// Image must be among the node's images, unless the node can fetch it. Empty accepts any node.
	Image string
	// Fetch means that a node that lacks the image can fetch it.
	Fetch bool
	// Holders are the indexes in Snapshot.Nodes of nodes that have the image. A strategy that scores nodes adds them to its sample.
	Holders []int
	// Sample, if larger, replaces the policy's.
	Sample int
	// IgnoreDiskPressure accepts nodes that lack disk space.
	IgnoreDiskPressure bool
	// MadeOn describes the node that wrote the sandbox's checkpoint. Nil accepts any node.
	MadeOn *types.Compatibility
	// Selector must match the node's labels.
	Selector Selector
	// Preferences raise or lower the scores of nodes.
	Preferences []Preference
	Tolerations []Toleration
	// Only restricts the request to the node that has the sandbox's volumes. Empty accepts any node.
	Only types.NodeID
	// Except has the nodes that lack one of its volumes.
	Except map[types.NodeID]bool
	// Strategy, if set, overrides the policy's.
	Strategy Strategy
	// MaxCreating, if set, applies in addition to the policy's.
	MaxCreating int
	// Key groups requests for Sticky.
	Key string
	// Previous is the index of the key's last node in Snapshot.Nodes plus one, or 0 if it has none.
	Previous int
	// Start is the position for RoundRobin: Next of the previous decision.
	Start int
	// Now is the time at which counts of failures and arrivals are evaluated.
	Now time.Time
	// Random picks the sample. If it is nil, nodes are visited in order.
	Random Source
}

func (n *Node) hasEngine(name string) bool { return name == "" || slices.Contains(n.Engines, name) }

func (n *Node) hasImage(digest string) bool {
	if digest == "" {
		return true
	}
	_, ok := n.Images[digest]
	return ok
}

// Reserve describes which projects may use the reserved disk space of a node under disk pressure.
type Reserve struct {
	// Open is false if no project may use it.
	Open bool
	// Blocked lists the projects that caused the pressure, and may not use it.
	Blocked []string
}

// Admits reports whether a project may use the reserve.
func (r Reserve) Admits(p types.Project) bool {
	return r.Open && !slices.Contains(r.Blocked, p.String())
}
