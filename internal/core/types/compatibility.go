package types

import (
	"fmt"
	"slices"
)

// Compatibility describes the host properties that a checkpoint depends on. A checkpoint can be restored only on a host that matches or
// exceeds them. Empty fields are unknown and are not compared. Values are immutable.
type Compatibility struct {
	Architecture  string `json:"architecture,omitempty"`
	Engine        string `json:"engine,omitempty"`
	EngineVersion string `json:"engine_version,omitempty"`
	// CPUFeatures are the sorted flags from /proc/cpuinfo.
	CPUFeatures []string `json:"cpu_features,omitempty"`
	// Level is the level of the host that the value describes. Needs has the features that a checkpoint or a request requires.
	Level Level    `json:"-"`
	Needs Features `json:"needs,omitempty"`
	// GVisorKVM means that the node has CapabilityGVisorKVM. Such a node also restores the checkpoints of other nodes.
	GVisorKVM bool `json:"gvisor_kvm,omitempty"`
}

// CapabilityGVisorKVM is the engine capability with which a node announces that it uses gVisor's KVM platform.
const CapabilityGVisorKVM = "kvm_platform"

// Compatibility returns the properties that a checkpoint created on the node depends on.
func (n *Node) Compatibility() *Compatibility {
	m := &Compatibility{Architecture: n.Architecture, CPUFeatures: slices.Sorted(slices.Values(n.CPUFeatures)), Level: n.Level, GVisorKVM: n.GVisorKVM}
	if len(n.Engines) > 0 {
		m.Engine, m.EngineVersion = n.Engines[0], n.EngineVersions[n.Engines[0]]
	}
	return m
}

// CanRestore reports whether this host can restore a checkpoint created on another host. nil stands for an unknown host.
func (m *Compatibility) CanRestore(source *Compatibility) bool {
	if m == nil || source == nil || m == source {
		return true
	}
	_, tooOld := source.Needs.firstAbove(m.Level)
	return !tooOld && same(m.Architecture, source.Architecture) && same(m.Engine, source.Engine) && m.runs(source) &&
		m.lacks(source) == "" && (m.GVisorKVM || !source.GVisorKVM)
}

// Needing returns the properties with one more required feature. m may be nil.
func (m *Compatibility) Needing(f Feature) *Compatibility {
	var own Compatibility
	if m != nil {
		own = *m
	}
	own.Needs = own.Needs.With(f)
	return &own
}

// ForBoot returns the properties that a sandbox depends on when it boots from saved files only.
func (m *Compatibility) ForBoot() *Compatibility {
	return &Compatibility{Architecture: m.Architecture}
}

// Needing returns the properties of a request that requires only a feature.
func Needing(f Feature) *Compatibility { return new(Compatibility).Needing(f) }

// Mismatch explains why this host cannot restore the checkpoint, or returns "" if it can.
func (m *Compatibility) Mismatch(source *Compatibility) string {
	switch {
	case m.CanRestore(source):
		return ""
	case !same(m.Architecture, source.Architecture):
		return fmt.Sprintf("has architecture %s, but the checkpoint was created on %s", m.Architecture, source.Architecture)
	case !same(m.Engine, source.Engine):
		return fmt.Sprintf("has engine %s, but the checkpoint was created by %s", m.Engine, source.Engine)
	case !m.runs(source):
		return fmt.Sprintf("does not fit the checkpoint: its %s is %s, but the checkpoint was created by %s", m.Engine, m.EngineVersion, source.EngineVersion)
	case source.GVisorKVM && !m.GVisorKVM:
		return "lacks the setting gvisor-kvm, with which the checkpoint was created"
	}
	if f, tooOld := source.Needs.firstAbove(m.Level); tooOld {
		return f.Missing()
	}
	return fmt.Sprintf("does not fit the checkpoint: its CPU lacks %s, which the saved processes may use", m.lacks(source))
}

func same(a, b string) bool { return a == "" || b == "" || a == b }
