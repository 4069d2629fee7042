package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Rejection is the reason why a node cannot accept a request.
type Rejection uint8

// The reasons.
const (
	Accepted Rejection = iota
	// NotReady means that the node's state forbids new sandboxes.
	NotReady
	// NoEngine means that the node lacks the engine.
	NoEngine
	// NoLabel means that the node lacks a label.
	NoLabel
	// TooLarge means that the request exceeds the node's capacity even when it is empty.
	TooLarge
	// NoImage means that the node lacks the image or checkpoint and cannot fetch it.
	NoImage
	// NoCapacity means that the request exceeds the node's free resources.
	NoCapacity
	// Busy means that too many creates are in flight.
	Busy
	// Cordoned means that the node is cordoned.
	Cordoned
	// Tainted means that the node has a taint that the request does not tolerate.
	Tainted
	// Failing means that the node has too many recent failures.
	Failing
	// Incompatible means that the node is incompatible with the checkpoint.
	Incompatible
	// NoDisk means that the node's disk is nearly full, regardless of its allocation.
	NoDisk
	// NoVolume means that the volumes of the sandbox are on another node.
	NoVolume
	// Dedicated means that the node serves only other projects.
	Dedicated
	// NoGPU means that the node lacks the GPUs even when it is empty.
	NoGPU
)

// Verdict is the result for one node. It has numbers instead of text, so that scheduling does no formatting.
type Verdict struct {
	Node types.NodeID
	// Name is the node's display name.
	Name      string
	Rejection Rejection
	// Score and Load are set for an accepted node.
	Score float64
	Load  float64

	State     types.NodeState
	Sandboxes int
	Creating  int
	Warm      int
	Want      types.Resources
	Free      types.Resources
	Limit     types.Resources
	// MaxSandboxes, RunQueue and Problem are the node's. The first two are 0 unless the request is for a running sandbox.
	MaxSandboxes int
	RunQueue     float64
	Problem      string
	// Slowdown is the factor by which the node's contention prolongs work, or 0 if unknown. Arriving counts its new sandboxes per CPU.
	// Both are set with RunQueue.
	Slowdown, Arriving float64
	// Overloaded means that Score is lower because another candidate has clearly less competition for its CPUs.
	Overloaded bool
	// VMMemory means that the node's limit for VMs determines the free memory.
	VMMemory bool
	// Missing is the selector condition that failed, for NoLabel, or the node's reason for NoEngine or NoGPU.
	Missing string
	// Engine is set for NoEngine, and Project for Dedicated.
	Engine  string
	Project types.Project
	// Taint is the untolerated taint, for Tainted.
	Taint *types.Taint
	// Compat and MadeOn describe the node and the checkpoint's origin, if they are incompatible.
	Compat *types.Compatibility
	MadeOn *types.Compatibility
	// Pressure is the node's reported reason for disk pressure.
	Pressure string
	// Failures is the decayed failure count, if it has reached the limit.
	Failures float64
}

// Fits returns how many sandboxes of the requested size fit on the node.
func (v Verdict) Fits() int64 {
	n, _ := v.Room()
	return n
}

// Room returns the result of Fits, and the node's setting that limits it.
func (v Verdict) Room() (n int64, setting string) {
	memory := "overcommit-memory"
	if v.VMMemory {
		memory = "overcommit-vm-memory"
	}
	n = math.MaxInt64
	for _, part := range []struct {
		want, free int64
		setting    string
	}{
		{v.Want.GPUs, v.Free.GPUs, "gpus"},
		{v.Want.MemoryBytes, v.Free.MemoryBytes, memory},
		{v.Want.MilliCPU, v.Free.MilliCPU, "overcommit-cpu"},
		{v.Want.DiskBytes, v.Free.DiskBytes, "overcommit-disk"},
		{int64(min(1, v.MaxSandboxes)), int64(v.MaxSandboxes - v.Sandboxes), "max-sandboxes"},
	} {
		if part.want > 0 && max(0, part.free)/part.want < n {
			n, setting = max(0, part.free)/part.want, part.setting
		}
	}
	return n, setting
}

// sparesGPUs reports whether the request should leave the node's CPUs and memory to sandboxes that need its GPUs.
func (v Verdict) sparesGPUs() bool {
	return v.Limit.GPUs > 0 && v.Want.GPUs == 0 && v.Want.MemoryBytes > 0
}

// Suitable reports whether the node accepts the request, or would with fewer sandboxes.
func (v Verdict) Suitable() bool {
	return slices.Contains([]Rejection{Accepted, Failing, NoCapacity, Busy, NoDisk}, v.Rejection)
}

// Reason describes the verdict as a phrase that follows the node's name.
func (v Verdict) Reason() string {
	switch v.Rejection {
	case Accepted:
		return v.accepted()
	case NotReady:
		return "is " + string(v.State)
	case Dedicated:
		return types.NotServing(v.Project)
	case NoEngine:
		if v.Engine == types.EngineContainer.NodeCapability() {
			return "has no container engine: " + cmp.Or(v.Missing, "choose another engine, or list a trusted project in the container-projects of a dedicated node")
		}
		return "cannot run QEMU: " + cmp.Or(v.Missing, "run `cloister doctor` on it for the cause")
	case NoGPU:
		return v.Missing
	case NoLabel:
		return "does not match the selector " + v.Missing
	case TooLarge:
		if v.Want.DiskBytes > v.Limit.DiskBytes {
			return "is too small: " + describeShortage(v.Want, v.Limit, v.Limit) + "; free disk space, lower reserved-disk, or raise overcommit-disk"
		}
		return "is too small: " + describeShortage(v.Want, v.Limit, v.Limit)
	case NoImage:
		return "does not have the template"
	case NoCapacity:
		_, setting := v.Room()
		return fmt.Sprintf("is full: %s (setting %s)", cmp.Or(describeShortage(v.Want, v.Free, v.Limit), fmt.Sprintf("it has %d sandboxes", v.Sandboxes)), setting)
	case Busy:
		return fmt.Sprintf("is busy: %d sandboxes being created (setting scheduler-max-creating)", v.Creating)
	case Cordoned:
		return "is cordoned"
	case Tainted:
		return fmt.Sprintf("has the taint %s, which is not tolerated", v.Taint)
	case NoDisk:
		return "has disk pressure: " + v.Pressure + "; free disk space, or lower reserved-disk"
	case NoVolume:
		return "does not have its volumes"
	case Incompatible:
		return v.Compat.Mismatch(v.MadeOn)
	case Failing:
		return fmt.Sprintf("failed too often recently: failure score %.1f", v.Failures)
	}
	return fmt.Sprintf("refusal %d", v.Rejection)
}

func (v Verdict) accepted() string {
	text := fmt.Sprintf("scores %.3f: %.0f %% used after placement, %d warm, %d being created", v.Score, v.Load*100, v.Warm, v.Creating)
	switch {
	case v.Overloaded && v.Slowdown >= slowdownRatio:
		text += fmt.Sprintf("; has a CPU contention of %.0f %%, so less contended nodes are preferred", 100-100/v.Slowdown)
	case v.Overloaded:
		text += fmt.Sprintf("; has a load average of %.1f per CPU, so less contended nodes are preferred", v.RunQueue)
	}
	if v.sparesGPUs() {
		text += "; has GPUs, so nodes without any come first"
	}
	if v.Problem != "" {
		text += fmt.Sprintf("; fails the host check %q, so other nodes come first", v.Problem)
	}
	if v.Failures > 0 {
		text += fmt.Sprintf("; failed too often recently (%.1f), but is the only option", v.Failures)
	}
	return text
}

// String describes the verdict for users.
func (v Verdict) String() string {
	return fmt.Sprintf("node %s %s", cmp.Or(v.Name, string(v.Node)), v.Reason())
}

// Explain is like Place, but evaluates every node instead of a sample. It is for diagnostics, and its cost grows with the cluster.
func Explain(s Snapshot, r Request) Decision {
	s.Policy = s.Policy.WithDefaults()
	s.Policy.Sample, s.Policy.PrioritySelectNum = max(1, len(s.Nodes)), 1
	policy := rules{s.Policy}
	c := collector{policy: &policy, keep: len(s.Nodes)}
	for i := range s.Nodes {
		c.add(policy.evaluate(&s.Nodes[i], &r))
	}
	return c.decide(&r)
}

// Explain summarizes the decision in one line, for a limited number of nodes. The text does not depend on the order in which nodes were
// visited.
func (d Decision) Explain(most int) string {
	if len(d.Verdicts) == 0 {
		return "there is no node"
	}
	lines := make([]string, 0, most+1)
	verdicts := slices.Clone(d.Verdicts)
	refused := verdicts[min(len(d.Candidates), len(verdicts)):]
	slices.SortFunc(refused, func(a, b Verdict) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Node, b.Node))
	})
	for _, v := range verdicts[:min(most, len(verdicts))] {
		lines = append(lines, v.String())
	}
	if rest := len(d.Candidates) + d.Rejected - len(lines); rest > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", rest))
	}
	return strings.Join(lines, "; ")
}

// describeShortage describes each resource of which the request needs more than is free.
func describeShortage(want, free, limit types.Resources) string {
	var parts []string
	if want.GPUs > max(0, free.GPUs) {
		parts = append(parts, fmt.Sprintf("needs %s, %d of %d free", types.FormatGPUs(want.GPUs), max(0, free.GPUs), limit.GPUs))
	}
	if want.MilliCPU > free.MilliCPU {
		parts = append(parts, fmt.Sprintf("needs %d millicores, %d of %d free", want.MilliCPU, max(0, free.MilliCPU), limit.MilliCPU))
	}
	if want.MemoryBytes > free.MemoryBytes {
		parts = append(parts, fmt.Sprintf("needs %d MiB of memory, %d of %d free", mib(want.MemoryBytes), mib(free.MemoryBytes), mib(limit.MemoryBytes)))
	}
	if want.DiskBytes > free.DiskBytes {
		parts = append(parts, fmt.Sprintf("needs %d MiB of disk, %d of %d free", mib(want.DiskBytes), mib(free.DiskBytes), mib(limit.DiskBytes)))
	}
	return strings.Join(parts, ", ")
}

func mib(bytes int64) int64 { return max(0, bytes) >> 20 }
