package tree

import (
	"maps"
	"slices"
)

// OwnersFrom returns the lowest n user and group IDs, from first on, that own a node.
func (t *Tree) OwnersFrom(first uint32, n int) []uint32 {
	found := map[uint32]bool{}
	var visit func(*Node)
	visit = func(node *Node) {
		for _, id := range []uint32{node.UID, node.GID} {
			if id >= first {
				found[id] = true
			}
		}
		for _, e := range node.children {
			visit(e.node)
		}
	}
	visit(t.Root)
	return slices.Sorted(maps.Keys(found))[:min(n, len(found))]
}
