package cluster

import (
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// An escape from a container yields its node. The server therefore believes a dedicated node only about its own projects.

// applyDedication derives the projects in a node's record from its settings. It requires the table's mu.
func (m *nodeEntry) applyDedication() {
	if d := m.settings.Dedication; d != nil {
		m.record.Projects = d.Served()
	}
}

// DedicationOf returns a node's stored dedication. Servers of 0.4 stored it only in the node's record.
func (f *NodeTable) DedicationOf(id types.NodeID) (d types.NodeDedication, known bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[id]
	switch {
	case m == nil:
		return d, false
	case m.settings.Dedication != nil:
		return *m.settings.Dedication, true
	}
	return types.NodeDedication{Allowed: m.record.Projects, Declared: m.record.Projects}, true
}

// HasTrusted reports whether the cluster has a node that all projects trust.
func (f *NodeTable) HasTrusted() bool {
	return f.anyReach(func(d types.Dedication) bool { return len(d) == 0 })
}

// Trusts reports whether a project may run what a node with the given reach has produced. It may if it shares a dedicated node with all
// those projects, as after a widening.
func (f *NodeTable) Trusts(p types.Project, reach types.Dedication) bool {
	return reach.Serves(p) || f.anyReach(func(d types.Dedication) bool { return slices.Contains(d, p) && d.Covers(reach) })
}

func (f *NodeTable) anyReach(is func(types.Dedication) bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.members {
		if is(m.record.Reach()) {
			return true
		}
	}
	return false
}

// SetAudiences sets the function that returns, for each build with an image or checkpoint, the projects that can run it. It is called
// under the table's mutex.
func (t *ImageTable) SetAudiences(of func(what string) []types.Dedication) {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	t.audiences = of
}

// supplies reports whether every project that can run an image or checkpoint may rely on a node's copy. It requires mu.
func (t *ImageTable) supplies(m *nodeEntry, what string) bool {
	reach := m.record.Reach()
	return len(reach) == 0 || !slices.ContainsFunc(t.audiences(what), func(d types.Dedication) bool { return !reach.Covers(d) })
}

// Supplies reports whether a node's copy of an image or checkpoint can be the source for another node. If to is empty, it reports that
// for all nodes.
func (t *ImageTable) Supplies(from, to types.NodeID, what string) bool {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	m := t.nodes.members[from]
	return m != nil && t.suppliesTo(m, to, what)
}

// suppliesTo requires mu.
func (t *ImageTable) suppliesTo(m *nodeEntry, to types.NodeID, what string) bool {
	receiver := t.nodes.members[to]
	return receiver != nil && m.record.Reach().Covers(receiver.record.Projects) || t.supplies(m, what)
}

// Suppliers returns the Holders on whose copy all projects may rely.
func (t *ImageTable) Suppliers(what string) []types.NodeID {
	return slices.DeleteFunc(t.Holders(what), func(id types.NodeID) bool { return !t.Supplies(id, "", what) })
}

// HasSource is Fetchable without the copies on the dedicated nodes of other projects.
func (t *ImageTable) HasSource(p types.Project, what string) bool {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	for id := range t.holders[what] {
		if m := t.nodes.members[id]; m.state == types.NodeReady && m.record.Reach().Serves(p) {
			return true
		}
	}
	return t.mayBeInBucket(what)
}

// sourcesFor returns the ready nodes on whose copy a node may rely. It requires mu.
func (t *ImageTable) sourcesFor(to types.NodeID, what string) []*nodeEntry {
	return slices.DeleteFunc(t.otherHolders(to, what), func(m *nodeEntry) bool { return !t.suppliesTo(m, to, what) })
}

// ownersOf returns the ready dedicated nodes with an image that both their own project and another have built. They are the last resort, so
// that the other project's build does not strand theirs. The receiver verifies the digest. It requires mu.
func (t *ImageTable) ownersOf(to types.NodeID, what string) []*nodeEntry {
	return slices.DeleteFunc(t.otherHolders(to, what), func(m *nodeEntry) bool {
		return !slices.ContainsFunc(t.audiences(what), m.record.Reach().Covers)
	})
}

// CheckReported returns ErrDenied if a node's description of a sandbox would get it the secrets, keys or volumes of others.
func (c *Cluster) CheckReported(box *types.Sandbox) error {
	for _, checkpoint := range []string{box.Checkpoint, box.RecoveryPoint.Checkpoint} {
		if of, _ := wire.ParsePauseID(checkpoint); checkpoint != "" && of != box.ID {
			return errdefs.Deniedf("checkpoint %.80q does not belong to sandbox %s", checkpoint, box.ID)
		}
	}
	reach := c.Nodes.RecordOf(box.NodeID).Reach()
	if len(reach) == 0 {
		return nil
	}
	known, indexed := c.Index.Get(box.ID)
	if indexed && known.NodeID == box.NodeID && known.Project == box.Project && box.Gone() {
		return nil // it may have ended before the node was dedicated
	}
	if !reach.Serves(box.Project) || indexed && !known.Gone() && !reach.Serves(known.Project) {
		return errdefs.Deniedf("node %s does not serve the project of sandbox %s", box.NodeID, box.ID)
	}
	return c.checkVolumes(box, reach)
}

// CheckParcel returns ErrDenied if the description that one node has passed to another turns a project's sandbox into something else.
func (c *Cluster) CheckParcel(w *agentv1.Sandbox, id types.SandboxID, p types.Project) error {
	box, err := wire.SandboxFromWire(id.Node(), w)
	if err != nil {
		return err
	}
	if box.ID != id || box.Project != p {
		return errdefs.Deniedf("the saved state of sandbox %s describes another sandbox or project", id)
	}
	return c.checkVolumes(&box, types.Dedication{p})
}

func (c *Cluster) checkVolumes(box *types.Sandbox, of types.Dedication) error {
	if c.VolumeOf == nil {
		return nil
	}
	for _, m := range box.Volumes {
		if v, ok := c.VolumeOf(m.Volume); ok && !of.Serves(v.Project) {
			return errdefs.Deniedf("sandbox %s names a volume of another project", box.ID)
		}
	}
	return nil
}
