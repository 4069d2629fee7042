package types

import "github.com/cloister-dev/cloister/internal/core/errdefs"

// Engine is the runtime of a sandbox. The zero value is gVisor. Code that depends on what an engine can do calls its methods, and does not
// compare names.
type Engine string

const (
	// EngineGVisor runs a sandbox on gVisor's kernel.
	EngineGVisor Engine = ""
	// EngineQEMU runs a sandbox in a VM.
	EngineQEMU Engine = "qemu"
	// EngineContainer runs a sandbox on the host's kernel.
	EngineContainer Engine = "container"

	engineGVisor = "gvisor"

	// KeyEngine is the metadata key with which a create request selects the engine.
	KeyEngine = LabelPrefix + "engine"
	// LabelAccel is the node label that gives QEMU's accelerator: kvm or tcg.
	LabelAccel = LabelPrefix + "vm-accel"
)

// ParseEngine parses an engine name. An empty name means gVisor. Errors: ErrInvalid.
func ParseEngine(name string) (Engine, error) {
	switch name {
	case "", engineGVisor:
		return "", nil
	case string(EngineQEMU), string(EngineContainer):
		return Engine(name), nil
	}
	return "", errdefs.Invalidf("engine %.40q: expected %s, %s or %s", name, engineGVisor, EngineQEMU, EngineContainer)
}

// String returns the name that ParseEngine accepts.
func (e Engine) String() string {
	if e == "" {
		return engineGVisor
	}
	return string(e)
}

// NodeCapability returns the entry in Node.Engines that a node needs to run sandboxes with this engine, or "" for gVisor, which every node has. A
// plain "qemu" entry means only that the node runs VMs: older nodes have it but cannot run sandboxes in them.
func (e Engine) NodeCapability() string {
	if e == "" {
		return ""
	}
	return string(e) + "-sandbox"
}

// SavesMemory reports whether the engine's checkpoints can include processes. Only such a sandbox can move while it runs.
func (e Engine) SavesMemory() bool { return e != EngineContainer }

// MountsVolumes reports whether the engine can mount node-local volumes.
func (e Engine) MountsVolumes() bool { return e != EngineQEMU }

// MountsRemoteVolumes reports whether the engine can also mount the volumes of storage servers and plugins.
func (e Engine) MountsRemoteVolumes() bool { return e == EngineGVisor }

// WritesHostDirs reports whether the engine can keep a guest's root from creating setuid files in a host directory.
func (e Engine) WritesHostDirs() bool { return e == EngineGVisor }

// RunsBuildSteps reports whether the engine can save a sandbox's changes as an image layer.
func (e Engine) RunsBuildSteps() bool { return e != EngineQEMU }

// UsesSentry reports whether the engine's guests are gVisor processes, which have a gVisor version and can be prestarted.
func (e Engine) UsesSentry() bool { return e == EngineGVisor }

// UsesVM reports whether the engine's guests are VMs, which a node without KVM emulates.
func (e Engine) UsesVM() bool { return e == EngineQEMU }

// SharesKernel reports whether the engine's guests use the host's kernel. It runs only on a node that is dedicated to their project.
func (e Engine) SharesKernel() bool { return e == EngineContainer }

// BestCheckpoint returns the most complete kind of checkpoint that the engine saves.
func (e Engine) BestCheckpoint() CheckpointKind {
	if e.SavesMemory() {
		return CheckpointMemory
	}
	return CheckpointFiles
}

// FilesOnly completes the reason for a pause that would have saved memory on another engine.
func (e Engine) FilesOnly(reason string) string {
	return reason + "; only its files were saved, because the engine " + e.String() + " cannot save memory"
}

// Isolation names the boundary between the sandbox and its host: gvisor, vm, emulated-vm or container.
func (b *Sandbox) Isolation() string {
	switch {
	case b.Emulated:
		return "emulated-vm"
	case b.Engine.UsesVM():
		return "vm"
	}
	return b.Engine.String()
}

// EngineName returns the name of the engine that the template selects, or "" if it leaves that to the project.
func (t *Template) EngineName() string {
	if t.Engine == EngineGVisor && !t.EngineSet {
		return ""
	}
	return t.Engine.String()
}
