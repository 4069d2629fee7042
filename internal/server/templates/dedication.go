package templates

import (
	"context"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// audiences returns, for each build with an image or checkpoint, the projects that can run it.
func (x *index) audiences(what string) (out []types.Dedication) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	for t := range x.byKey[Using(what)] {
		for i := range t.Builds {
			if b := &t.Builds[i]; b.ID == what || b.ImageDigest == what {
				out = append(out, Audience(t, b))
			}
		}
	}
	return out
}

// Audience returns the projects that can run a build.
func Audience(t *types.Template, b *types.Build) types.Dedication {
	if isShared(t) {
		return b.OnlyFor
	}
	return types.Dedication{t.Project}
}

// isSharedID reports whether all projects can use the template with an ID.
func (x *index) isSharedID(id types.TemplateID) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.byID[id] != nil && isShared(x.byID[id])
}

// checkProducer returns ErrConflict if a dedicated node of other projects has produced a shared build.
func (ts *templates) checkProducer(ctx context.Context, t *types.Template, b *types.Build) error {
	if p := types.ScopeOf(ctx).Project(); isShared(t) && !ts.cluster.Nodes.Trusts(p, b.OnlyFor) {
		return errdefs.Conflictf("template %q comes from a dedicated node that does not serve project %s: build it in this project, "+
			"or have its owner build it again on a node that is not dedicated, with `--engine gvisor` if it is a container", NameFor(*t, string(t.ID)), p)
	}
	return nil
}

// isAvailableToAll reports whether a ready node has a build's image, and no other node could make it available to more projects.
func (ts *templates) isAvailableToAll(b *types.Build) bool {
	table := ts.cluster.Images
	if !ts.cluster.Nodes.HasTrusted() {
		return len(table.Holders(b.ImageDigest)) > 0
	}
	return len(b.OnlyFor) == 0 && len(table.Suppliers(b.ImageDigest)) > 0
}

// preferTrusted returns the nodes that all projects trust, or all nodes if there are none.
func (bd *builder) preferTrusted(fits []scheduler.Verdict) []scheduler.Verdict {
	trusted := slices.DeleteFunc(slices.Clone(fits), func(v scheduler.Verdict) bool { return len(bd.cluster.Nodes.RecordOf(v.Node).Reach()) > 0 })
	if len(trusted) == 0 {
		return fits
	}
	return trusted
}

// mayHaveBuilt returns the nodes to ask for a build whose node is unknown. Any node could claim it, so dedicated ones come last, and only
// if they could have got it.
func (bd *builder) mayHaveBuilt(ctx context.Context, id string) ([]types.NodeID, error) {
	owners, err := bd.Select(ctx, Using(id))
	var trusted, dedicated []types.NodeID
	for _, n := range bd.cluster.Nodes.List(time.Now()) {
		switch reach := n.Reach(); {
		case len(reach) == 0:
			trusted = append(trusted, n.ID)
		case len(owners) == 0, reach.Serves(owners[0].Project), belongsToCluster(&owners[0]) && bd.cluster.Nodes.AllDedicated():
			dedicated = append(dedicated, n.ID)
		}
	}
	return append(trusted, dedicated...), err
}
