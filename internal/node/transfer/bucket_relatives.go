package transfer

import (
	"context"
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// A sandbox has the service copy the chunks of its relatives. It owns the copies, so the deletion of a relative cannot affect it. A
// checkpoint with chunks has an empty relatives/HEX/uses/ID for each entry of its lineage.
const (
	bucketRelatives = "relatives/"
	// maxRelatives limits the sandboxes that are searched for each entry.
	maxRelatives = 2
)

func (b *bucketOrigin) relativesDir(m *checkpoint.Manifest, ancestor string) string {
	name, _ := b.derive(m, "relatives "+m.Project+" "+ancestor)
	return bucketRelatives + name + "/uses/"
}

// putLineage lets relatives find a checkpoint's chunks.
func (b *bucketOrigin) putLineage(ctx context.Context, m *checkpoint.Manifest) error {
	return inParallel(ctx, m.Lineage(), func(ctx context.Context, ancestor string) error {
		return b.store.Put(ctx, b.relativesDir(m, ancestor)+m.ID, strings.NewReader(""), 0, nil)
	})
}

// findInRelatives returns the objects of relatives that have wanted chunks. The keys of both maps are base names.
func (b *bucketOrigin) findInRelatives(ctx context.Context, m *checkpoint.Manifest, wanted map[string]checkpoint.Chunk) (map[string]string, error) {
	found, searched := map[string]string{}, map[string]bool{chunkDir(m.ID): true}
	unwanted := func(name string) bool { _, ok := wanted[path.Base(name)]; return !ok }
	for _, ancestor := range m.Lineage() {
		if len(found) == len(wanted) {
			break
		}
		relatives, err := b.store.List(ctx, b.relativesDir(m, ancestor))
		if err != nil {
			return nil, err
		}
		limit := len(searched) + maxRelatives
		for _, relative := range relatives {
			dir := chunkDir(path.Base(relative))
			if searched[dir] || len(searched) == limit {
				continue
			}
			searched[dir] = true
			names, err := b.store.List(ctx, dir)
			if err != nil {
				return nil, err
			}
			for _, name := range slices.DeleteFunc(names, unwanted) {
				found[path.Base(name)] = name
			}
		}
	}
	return found, nil
}
