package types

import (
	"cmp"
	"strings"
)

// FirstGVisor is the gVisor version of releases 0.1 and 0.2, whose records name none. It does not change when gVisor is updated.
const FirstGVisor = "v0.0.0-20260905035102-160fafc42237"

// FirstSentryRemedy says how to get a binary that can load the checkpoints of FirstGVisor.
const FirstSentryRemedy = "use the binary of a package or a release, or one from `make build` in a full clone"

// OlderGVisor reports whether gVisor version a is older than b. gVisor has only pseudo-versions, which sort by the commit time in them.
func OlderGVisor(a, b string) bool {
	const pseudo = "v0.0.0-"
	return strings.HasPrefix(a, pseudo) && strings.HasPrefix(b, pseudo) && a < b
}

// GVisor returns the gVisor version that the sandbox's processes run on or are saved by, or "" if it has no such processes.
func (b *Sandbox) GVisor() string {
	if !b.Engine.UsesSentry() || b.PausedKind == CheckpointFiles || b.State.Ended() {
		return ""
	}
	return cmp.Or(b.EngineVersion, FirstGVisor)
}

// GVisor returns the gVisor version that sandboxes of the build start on, or "" if they get the current one.
func (b *Build) GVisor() string {
	switch {
	case !b.Engine.UsesSentry() || b.Checkpoint != CheckpointMemory:
		return ""
	case b.MadeOn == nil:
		return FirstGVisor
	}
	return b.MadeOn.EngineVersion
}

// For returns what a sandbox on this node depends on. It may run on another gVisor version than the node's current one.
func (m *Compatibility) For(b *Sandbox) *Compatibility {
	version := b.EngineVersion
	if m != nil && OlderGVisor(b.GVisor(), m.EngineVersion) { // the records of 0.1 and 0.2 name no version
		version = b.GVisor()
	}
	if m == nil || version == "" || version == m.EngineVersion {
		return m
	}
	own := *m
	own.EngineVersion = version
	return &own
}

// runs reports whether the node can run the gVisor version of a checkpoint. It fetches the sentry of an older version with the checkpoint.
// Nodes of 0.1 and 0.2 cannot, but no version is older than theirs.
func (m *Compatibility) runs(source *Compatibility) bool {
	return same(m.EngineVersion, source.EngineVersion) || OlderGVisor(source.EngineVersion, m.EngineVersion)
}
