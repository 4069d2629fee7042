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

// emulationShared is why a node without KVM gets no VMs while several projects can use it.
const emulationShared = "it has no KVM, and emulation does not isolate the projects that share it; enable virtualization on its host, " +
	"dedicate it to a project, or accept the risk with the server's setting `require-kvm: false`"

// EngineFor returns the engine that a request or a template has chosen by name, or else the project's default, or else the cluster's.
// Errors: ErrInvalid.
func (c *Cluster) EngineFor(p types.Project, chosen string) (types.Engine, error) {
	return types.ParseEngine(cmp.Or(chosen, c.Defaults.Of(p).Engine, c.Limits.DefaultEngine))
}

// CheckVMStart returns ErrConflict if a VM must not start on a node, because it would be emulated.
func (c *Cluster) CheckVMStart(node types.NodeID) error {
	if why := c.Nodes.whyNoVMs(c.Nodes.RecordOf(node)); why != "" {
		return errdefs.Conflictf("node %s cannot run QEMU: %s", c.Nodes.NameOf(node), why)
	}
	return nil
}

// SetShared records whether the cluster has projects besides "default".
func (f *NodeTable) SetShared(shared bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.shared.Store(shared)
	for id := range f.members {
		f.refresh(id, nil)
	}
}

// whyNoVMs returns why a node must not emulate a guest, or "".
func (f *NodeTable) whyNoVMs(n *types.Node) string {
	switch {
	case n.Emulates && f.limits.RequireKVM:
		return emulationForbidden
	case n.Emulates && !f.limits.ShareEmulation && f.shared.Load() && len(n.Projects) == 0:
		return emulationShared
	}
	return ""
}

// usableEngines returns the engines of a node that the scheduler may use, and the reasons for the others.
func (f *NodeTable) usableEngines(n *types.Node) (engines []string, missing map[string]string) {
	why := f.whyNoVMs(n)
	if why == "" {
		return n.Engines, n.MissingEngines
	}
	missing = map[string]string{EngineVMs: why, types.EngineQEMU.NodeCapability(): why}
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
