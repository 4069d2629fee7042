package cluster

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// EngineVMs is the entry in Node.Engines of a node that can run VMs.
const EngineVMs = "qemu"

// emulationForbidden is why a node without KVM gets no VMs under Limits.RequireKVM.
const emulationForbidden = "it has no KVM, and require-kvm forbids emulation; enable virtualization on its host, or use another node"

// EngineFor returns the engine that a request or a template has chosen by name, or else the project's default, or else the cluster's.
// Errors: ErrInvalid.
func (c *Cluster) EngineFor(p types.Project, chosen string) (types.Engine, error) {
	return types.ParseEngine(cmp.Or(chosen, c.Defaults.Of(p).Engine, c.Limits.DefaultEngine))
}

// CheckVMStart returns ErrConflict if a VM must not start on a node, because it would be emulated.
func (c *Cluster) CheckVMStart(node types.NodeID) error {
	if c.Limits.RequireKVM && c.Nodes.RecordOf(node).Emulates {
		return errdefs.Conflictf("node %s cannot run QEMU: %s", c.Nodes.NameOf(node), emulationForbidden)
	}
	return nil
}

// usableEngines returns the engines of a node that the scheduler may use, and the reasons for the others.
func (l Limits) usableEngines(n *types.Node) (engines []string, missing map[string]string) {
	if !l.RequireKVM || !n.Emulates {
		return n.Engines, n.MissingEngines
	}
	missing = map[string]string{EngineVMs: emulationForbidden, types.EngineQEMU.NodeCapability(): emulationForbidden}
	engines = slices.DeleteFunc(slices.Clone(n.Engines), func(name string) bool { return missing[name] != "" })
	maps.Copy(missing, n.MissingEngines)
	return engines, missing
}

// AllDedicated reports whether every node is dedicated to some projects.
func (f *NodeTable) AllDedicated() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !slices.ContainsFunc(f.views, func(n scheduler.Node) bool { return len(n.Projects) == 0 })
}
