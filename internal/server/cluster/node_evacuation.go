package cluster

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// cordoned reports whether a node gets no new sandboxes, by an operator's decision or its own. It requires mu.
func (m *nodeEntry) cordoned() bool {
	return m.settings.Cordoned || m.load.Evacuation != agentv1.Evacuation_EVACUATION_UNSPECIFIED
}

// evacuationReason explains the cordon that a node has set itself, or returns "". It requires mu.
func (m *nodeEntry) evacuationReason() string {
	switch m.load.Evacuation {
	case agentv1.Evacuation_EVACUATION_REBOOTING:
		return "its host is rebooting"
	case agentv1.Evacuation_EVACUATION_LEAVING, agentv1.Evacuation_EVACUATION_COMPLETE:
		return "it is evacuated"
	case agentv1.Evacuation_EVACUATION_UNSPECIFIED:
	}
	return ""
}

// Evacuation returns how far a node's evacuation has come, by its last report.
func (f *NodeTable) Evacuation(id types.NodeID) agentv1.Evacuation {
	return readNode(f, id, func(m *nodeEntry) agentv1.Evacuation { return m.load.Evacuation })
}

// IsEvacuating reports whether a node starts nothing, because it is evacuated or its host shuts down.
func (f *NodeTable) IsEvacuating(id types.NodeID) bool {
	return f.Evacuation(id) != agentv1.Evacuation_EVACUATION_UNSPECIFIED
}

// Evacuated returns the ephemeral nodes whose evacuation is complete.
func (f *NodeTable) Evacuated() (ids []types.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, m := range f.members {
		if m.load.Evacuation == agentv1.Evacuation_EVACUATION_COMPLETE && m.labels[types.LabelEphemeral] != "" {
			ids = append(ids, id)
		}
	}
	return ids
}
