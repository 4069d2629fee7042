package scheduler

import (
	"math"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Strategy determines how nodes are ranked.
type Strategy string

// The strategies.
const (
	// Spread prefers the least loaded node.
	Spread Strategy = "spread"
	// Binpack prefers the most loaded node that still fits the request.
	Binpack Strategy = "binpack"
	// RoundRobin cycles through the nodes that fit.
	RoundRobin Strategy = "round_robin"
	// Sticky prefers the last node of the request's key, then an order derived from the key.
	Sticky Strategy = "sticky"
)

// Valid reports whether s is one of the strategies.
func (s Strategy) Valid() bool { return s == Spread || s == Binpack || s == RoundRobin || s == Sticky }

// ordered reports whether the order in which nodes are visited is also that of the candidates.
func (s Strategy) ordered() bool { return s == RoundRobin || s == Sticky }

// Selection determines how the first candidate is picked from the best ones.
type Selection string

// The selections.
const (
	// Random gives each the same chance.
	Random Selection = "random"
	// Weighted gives each a chance in proportion to its score.
	Weighted Selection = "weighted"
)

// Policy configures the scheduler. A zero field uses its default.
type Policy struct {
	// Strategy is Spread by default.
	Strategy Strategy `json:"strategy,omitempty"`
	// Sample is how many fitting nodes are compared: 8 by default.
	Sample int `json:"sample,omitempty"`
	// PrioritySelectNum is the number of best candidates that the first is drawn from: 1 by default. A higher value stops servers with the
	// same data from all choosing the same node. It applies only to Spread and Binpack.
	PrioritySelectNum int `json:"priority_select_num,omitempty"`
	// LeastSelectName is how the first candidate is drawn: Random by default.
	LeastSelectName Selection `json:"least_select_name,omitempty"`
	// MaxCreating limits the in-flight creates of a node: 64 by default.
	MaxCreating int `json:"max_creating,omitempty"`
	// MaxFailures is the failure count at which a node becomes a last resort: 5 by default.
	MaxFailures float64 `json:"max_failures,omitempty"`
	// FailureHalfLife is the half-life of the failure count: 30 s by default.
	FailureHalfLife time.Duration `json:"failure_half_life,omitempty"`
	// Overcommit multiplies capacities. A zero field means 1. It does not affect the node's own admission check.
	Overcommit Overcommit `json:"overcommit,omitzero"`
	// Reserved is left free on each node, so that paused sandboxes can resume.
	Reserved types.Resources `json:"reserved,omitzero"`
	// Weights weight the components of a score. The zero value means DefaultWeights.
	Weights Weights `json:"weights,omitzero"`
}

// Overcommit has the multipliers of a node's capacity.
type Overcommit struct {
	CPU    float64 `json:"cpu,omitempty"`
	Memory float64 `json:"memory,omitempty"`
	Disk   float64 `json:"disk,omitempty"`
}

// Weights has the weight of each component of a score.
type Weights struct {
	// Load favors low allocation after the placement, or high with Binpack.
	Load float64 `json:"load"`
	// Warm favors nodes with a warm sandbox.
	Warm float64 `json:"warm"`
	// Creating favors nodes with few in-flight creates.
	Creating float64 `json:"creating"`
	// Sandboxes favors nodes with few sandboxes, or many with Binpack.
	Sandboxes float64 `json:"sandboxes"`
	// UsedCPU and UsedMemory favor low measured utilization, if the node reports it.
	UsedCPU    float64 `json:"used_cpu"`
	UsedMemory float64 `json:"used_memory"`
	// Image favors nodes that need not fetch the image or checkpoint.
	Image float64 `json:"image"`
	// Affinity applies the request's preferences and the node's PreferNoSchedule taints.
	Affinity float64 `json:"affinity"`
}

// DefaultWeights returns the default weights. Load and affinity dominate, and a warm sandbox breaks near ties.
func DefaultWeights() Weights {
	return Weights{Load: 1, Warm: 0.25, Creating: 0.25, Sandboxes: 0.1, UsedCPU: 0.25, UsedMemory: 0.25, Image: 0.5, Affinity: 1}
}

func (w Weights) sum() float64 {
	return w.Load + w.Warm + w.Creating + w.Sandboxes + w.UsedCPU + w.UsedMemory + w.Image + w.Affinity
}

// WithDefaults returns the policy with every default filled in.
func (p Policy) WithDefaults() Policy {
	orDefault(&p.Strategy, Spread)
	orDefault(&p.Sample, 8)
	orDefault(&p.PrioritySelectNum, 1)
	orDefault(&p.LeastSelectName, Random)
	orDefault(&p.MaxCreating, 64)
	orDefault(&p.MaxFailures, 5)
	orDefault(&p.FailureHalfLife, 30*time.Second)
	orDefault(&p.Overcommit.CPU, 1)
	orDefault(&p.Overcommit.Memory, 1)
	orDefault(&p.Overcommit.Disk, 1)
	orDefault(&p.Weights, DefaultWeights())
	return p
}

func orDefault[T comparable](at *T, value T) {
	var zero T
	if *at == zero {
		*at = value
	}
}

// The limits of a policy.
const (
	maxSample   = 256
	maxCreating = 1_000_000
	maxFactor   = 1000
	maxWeight   = 1000
	maxHalfLife = time.Hour
	minFactor   = 0.01
	minHalfLife = time.Second
)

// Check validates a policy with its defaults applied. Errors: ErrInvalid, which names the field, its value and the valid range.
func (p Policy) Check() error {
	p = p.WithDefaults()
	switch {
	case !p.Strategy.Valid():
		return errdefs.Invalidf("strategy %.40q: must be %s, %s, %s or %s", p.Strategy, Spread, Binpack, RoundRobin, Sticky)
	case p.Sample < 1 || p.Sample > maxSample:
		return errdefs.Invalidf("sample %d: must be 1 to %d", p.Sample, maxSample)
	case p.PrioritySelectNum < 1 || p.PrioritySelectNum > p.Sample:
		return errdefs.Invalidf("priority_select_num %d: must be between 1 and sample (%d)", p.PrioritySelectNum, p.Sample)
	case p.LeastSelectName != Random && p.LeastSelectName != Weighted:
		return errdefs.Invalidf("least_select_name %.40q: must be %s or %s", p.LeastSelectName, Random, Weighted)
	case p.MaxCreating < 1 || p.MaxCreating > maxCreating:
		return errdefs.Invalidf("max_creating %d: must be 1 to %d", p.MaxCreating, maxCreating)
	case !within(p.MaxFailures, 1, maxCreating):
		return errdefs.Invalidf("max_failures %v: must be 1 to %d", p.MaxFailures, maxCreating)
	case p.FailureHalfLife < minHalfLife || p.FailureHalfLife > maxHalfLife:
		return errdefs.Invalidf("failure_half_life %s: must be %s to %s", p.FailureHalfLife, minHalfLife, maxHalfLife)
	case p.Reserved.MilliCPU < 0 || p.Reserved.MemoryBytes < 0 || p.Reserved.DiskBytes < 0 || p.Reserved.GPUs < 0:
		return errdefs.Invalidf("reserved %+v: values must not be negative", p.Reserved)
	}
	for _, f := range []named{{"cpu", p.Overcommit.CPU}, {"memory", p.Overcommit.Memory}, {"disk", p.Overcommit.Disk}} {
		if !within(f.value, minFactor, maxFactor) {
			return errdefs.Invalidf("overcommit %s %v: must be %v to %d", f.name, f.value, minFactor, maxFactor)
		}
	}
	for _, w := range p.Weights.all() {
		if !within(w.value, 0, maxWeight) {
			return errdefs.Invalidf("weight %s %v: must be 0 to %d", w.name, w.value, maxWeight)
		}
	}
	return nil
}

type named struct {
	name  string
	value float64
}

func (w Weights) all() []named {
	return []named{
		{"load", w.Load},
		{"warm", w.Warm},
		{"creating", w.Creating},
		{"sandboxes", w.Sandboxes},
		{"used_cpu", w.UsedCPU},
		{"used_memory", w.UsedMemory},
		{"image", w.Image},
		{"affinity", w.Affinity},
	}
}

// within reports whether v is in the range. It is false for NaN.
func within(v, least, most float64) bool { return !math.IsNaN(v) && v >= least && v <= most }

// rules is a policy with every default filled in.
type rules struct{ Policy }

// limit returns the allocatable resources of a node.
func (p *rules) limit(capacity types.Resources) types.Resources {
	return types.Resources{
		MilliCPU:    times(capacity.MilliCPU, p.Overcommit.CPU),
		MemoryBytes: times(capacity.MemoryBytes, p.Overcommit.Memory),
		DiskBytes:   times(capacity.DiskBytes, p.Overcommit.Disk),
		GPUs:        capacity.GPUs,
	}.Sub(p.Reserved)
}

func times(amount int64, factor float64) int64 {
	if factor <= 0 || factor == 1 {
		return amount
	}
	if product := float64(amount) * factor; product < math.MaxInt64 {
		return int64(product)
	}
	return math.MaxInt64
}
