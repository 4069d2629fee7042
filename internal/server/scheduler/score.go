package scheduler

import (
	"cmp"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// evaluate filters a node and scores it. The filters are ordered so that the most useful reason is reported.
func (p *rules) evaluate(n *Node, r *Request) Verdict {
	v := p.measure(n, r)
	taint, against := untolerated(n.Taints, r.Tolerations)
	missing, lacks := r.Selector.missing(n.Labels)
	hasImage, noGPU := n.hasImage(r.Image), n.lacksGPUs(r)
	switch {
	case noGPU != "":
		v.Rejection, v.Missing = NoGPU, noGPU
	case r.Only != "" && r.Only != n.ID, r.Except[n.ID]:
		v.Rejection = NoVolume
	case n.Cordoned:
		v.Rejection = Cordoned
	case n.State != types.NodeReady:
		v.Rejection = NotReady
	case !r.AnyProject && !n.Projects.Serves(r.Project):
		v.Rejection, v.Project = Dedicated, r.Project
	case !n.hasEngine(r.Engine):
		v.Rejection, v.Engine, v.Missing = NoEngine, r.Engine, n.MissingEngines[r.Engine]
	case !n.Compat.CanRestore(r.MadeOn):
		v.Rejection, v.Compat, v.MadeOn = Incompatible, n.Compat, r.MadeOn
	case lacks:
		v.Rejection, v.Missing = NoLabel, missing
	case taint != nil:
		v.Rejection, v.Taint = Tainted, taint
	case tooLarge(r.Resources, v.Limit, n.DiskPressure != ""):
		v.Rejection = TooLarge
	case n.lacksDiskFor(r):
		v.Rejection, v.Pressure = NoDisk, n.DiskPressure
	case !hasImage && !r.Fetch:
		v.Rejection = NoImage
	case !r.Resources.Fits(v.Free), v.MaxSandboxes > 0 && v.Sandboxes >= v.MaxSandboxes:
		v.Rejection = NoCapacity
	case n.Creating >= p.MaxCreating, r.MaxCreating > 0 && n.Creating >= r.MaxCreating:
		v.Rejection = Busy
	}
	if v.Rejection == Accepted {
		p.score(n, r, &v, against, hasImage)
	}
	return v
}

// measure returns a verdict that has only the node's numbers.
func (p *rules) measure(n *Node, r *Request) Verdict {
	v := Verdict{
		Node: n.ID, Name: n.Name, Want: r.Resources, State: n.State, Creating: n.Creating, Warm: n.Warm, Sandboxes: n.Sandboxes,
		Limit: p.limit(n.Capacity), Problem: n.Problem,
	}
	v.Free = v.Limit.Sub(n.Allocated)
	if r.VMs != nil {
		r.VMs.ByNode[n.ID].narrow(&v)
	} else if r.Resources.MemoryBytes > 0 { // not a volume or a paused sandbox
		v.MaxSandboxes, v.RunQueue = n.MaxSandboxes, n.RunQueue
		v.Slowdown, v.Arriving = n.slowdown(), n.arriving(r.Now)
	}
	if r.Resources.MemoryBytes == 0 { // interrupted sandboxes can overbook a node that has room for files
		v.Free.MilliCPU, v.Free.MemoryBytes = max(0, v.Free.MilliCPU), max(0, v.Free.MemoryBytes)
	}
	return v
}

// lacksGPUs explains why the node could not give a request its GPUs even if all were free, or returns "".
func (n *Node) lacksGPUs(r *Request) string {
	switch want := r.Resources; {
	case want.GPUs <= 0:
		return ""
	case n.Capacity.GPUs == 0:
		return "offers no GPU: " + cmp.Or(n.MissingEngines[types.MissingGPU], "its setting gpus lists none")
	case !n.Capacity.HasGPUModel(want.GPUModel):
		return fmt.Sprintf("has the GPU model %.200q, not %q", n.Capacity.GPUModel, want.GPUModel)
	case want.GPUs > n.Capacity.GPUs:
		return fmt.Sprintf("offers %s, and the sandbox needs %d", types.FormatGPUs(n.Capacity.GPUs), want.GPUs)
	case r.Engine == types.EngineGVisor.NodeCapability() && n.MissingEngines[types.MissingGVisorGPU] != "":
		return "has GPUs only for containers: " + n.MissingEngines[types.MissingGVisorGPU]
	}
	return ""
}

// lacksDiskFor reports whether the node's disk pressure applies to a request. The node does not charge VMs, so they get none of the reserve.
func (n *Node) lacksDiskFor(r *Request) bool {
	return n.DiskPressure != "" && !r.IgnoreDiskPressure && (r.VMs != nil || r.AnyProject || !n.Reserve.Admits(r.Project))
}

// score completes the verdict on a node that has passed the filters.
func (p *rules) score(n *Node, r *Request, v *Verdict, against int, hasImage bool) {
	if n.DiskPressure != "" && !r.IgnoreDiskPressure && v.Problem == "" {
		v.Problem = "disk reserve" // so that other nodes come first
	}
	v.Load = load(n.Allocated.Add(r.Resources), v.Limit)
	v.Score = p.Weights.apply(p.parts(n, r, v, against, hasImage))
	if n.Failures.Count >= p.MaxFailures {
		if v.Failures = n.Failures.Now(r.Now, p.FailureHalfLife); v.Failures >= p.MaxFailures {
			v.Rejection = Failing
		}
	}
}

// fewSandboxes is the number of sandboxes at which a node's Sandboxes component is 0.5.
const fewSandboxes = 100

// parts returns the components of a node's score, each from 0 to 1.
func (p *rules) parts(n *Node, r *Request, v *Verdict, against int, hasImage bool) Weights {
	parts := Weights{
		Load: 1 - v.Load, Creating: 1 - float64(v.Creating)/float64(p.MaxCreating),
		Sandboxes: fewSandboxes / float64(fewSandboxes+max(0, n.Sandboxes)),
		UsedCPU:   1 - min(1, max(0, n.UsedCPU)), UsedMemory: 1 - min(1, max(0, n.UsedMemory)),
		Affinity: preferred(n.Labels, r.Preferences, against),
	}
	if r.VMs != nil {
		r.VMs.score(n, r.Resources, &parts)
	}
	if p.Strategy == Binpack {
		parts.Load, parts.Sandboxes = 1-parts.Load, 1-parts.Sandboxes
	}
	if v.Warm > 0 {
		parts.Warm = 1
	}
	if hasImage {
		parts.Image = 1
	}
	return parts
}

// apply returns the weighted mean of the parts, 0 to 1.
func (w Weights) apply(parts Weights) float64 {
	sum := w.Load*parts.Load + w.Warm*parts.Warm + w.Creating*parts.Creating + w.Sandboxes*parts.Sandboxes +
		w.UsedCPU*parts.UsedCPU + w.UsedMemory*parts.UsedMemory + w.Image*parts.Image + w.Affinity*parts.Affinity
	return sum / w.sum()
}

// preferred returns the affinity component from 0 (worst) to 1 (best), or 0.5 without preferences. Each untolerated PreferNoSchedule taint
// counts as a negative preference of maximum weight.
func preferred(labels map[string]string, preferences []Preference, against int) float64 {
	if len(preferences) == 0 && against == 0 {
		return 0.5
	}
	sum, most := -against*maxPreference, against*maxPreference
	for i := range preferences {
		weight := preferences[i].Weight
		if _, lacks := preferences[i].Selector.missing(labels); !lacks {
			sum += weight
		}
		most += max(weight, -weight)
	}
	return (1 + float64(sum)/float64(max(1, most))) / 2
}

// load returns the highest allocation ratio among the resources, from 0 to 1.
func load(used, limit types.Resources) float64 {
	return max(part(used.MilliCPU, limit.MilliCPU), part(used.MemoryBytes, limit.MemoryBytes),
		part(used.DiskBytes, limit.DiskBytes), part(used.GPUs, limit.GPUs))
}

func part(used, limit int64) float64 {
	if limit <= 0 {
		return 0
	}
	return min(1, max(0, float64(used)/float64(limit)))
}

// tooLarge reports whether a request can never fit. The disk capacity of a node that started on a full disk rises again.
func tooLarge(request, limit types.Resources, diskFull bool) bool {
	if diskFull {
		request.DiskBytes = 0
	}
	return !request.Fits(limit)
}
