package imagecache

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	collectInterval = time.Minute
	// An image is deleted maxIdle after its last use. After minIdle, it is deleted if its space is needed or its pull has failed.
	maxIdle = 7 * 24 * time.Hour
	minIdle = 10 * time.Minute
	// touchInterval is how far the stored time of the last use may lag.
	touchInterval = time.Hour
)

// entry is the template of an image, with the time of its last use.
type entry struct {
	*types.Template
	used time.Time
}

// entries returns the selected images and those in recent use, least recently used first. An image is in use while it is pulled, and while
// a sandbox has it.
func (c *Cache) entries(ctx context.Context, now time.Time, selected templates.Key) ([]entry, error) {
	busy := map[types.TemplateID]bool{}
	first, _ := cluster.Bounds()
	c.cluster.Index.Scan(false, first, func(e *cluster.Entry) bool {
		if !e.Sandbox.Gone() {
			busy[e.Sandbox.TemplateID] = true
		}
		return true
	})
	keys := []templates.Key{selected}
	c.mu.Lock()
	for _, id := range slices.AppendSeq(slices.Collect(maps.Keys(busy)), maps.Keys(c.used)) {
		keys = append(keys, templates.WithID(id))
	}
	c.mu.Unlock()
	all, err := c.templates.Select(ctx, keys...)
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []entry
	for i := range all {
		if t := &all[i]; templates.IsImage(t) {
			if newest, _ := t.Newest(); busy[t.ID] || newest.State == types.BuildBuilding {
				c.used[t.ID] = now
			}
			out = append(out, entry{t, slices.MaxFunc([]time.Time{t.UpdatedAt, c.used[t.ID]}, time.Time.Compare)})
		}
	}
	slices.SortFunc(out, func(a, b entry) int { return a.used.Compare(b.used) })
	return out, err
}

// mayDelete reports whether the server knows all users of the images.
func (c *Cache) mayDelete(ctx context.Context) bool {
	return c.cluster.MayDelete(cluster.Automatic(ctx)) == nil && !c.cluster.UsageIncomplete() && !c.cluster.Limits.Standalone
}

// collect deletes unused images and replaced builds, and stores the times of recent uses.
func (c *Cache) collect(ctx context.Context, now time.Time) error {
	if !c.mayDelete(ctx) {
		return nil
	}
	selected := templates.With(templates.Unsettled)
	if now.Sub(c.scanned) >= touchInterval { // only maxIdle applies to the others
		selected, c.scanned = templates.All(), now
	}
	all, err := c.entries(ctx, now, selected)
	for _, e := range all {
		idle, settled := now.Sub(e.used), now.Add(-minIdle)
		replaced := slices.ContainsFunc(e.Builds, func(b types.Build) bool { return templates.IsReplaced(e.Template, &b, settled) })
		switch {
		case idle >= maxIdle, idle >= minIdle && c.expendable(e.Template):
			err = errors.Join(err, c.delete(ctx, e))
		case replaced, e.used.Sub(e.UpdatedAt) >= touchInterval:
			err = errors.Join(err, c.templates.TouchImage(types.InProject(ctx, e.Project), e.ID, e.used, settled))
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.used, func(_ types.TemplateID, at time.Time) bool { return now.Sub(at) > touchInterval })
	maps.DeleteFunc(c.lookedUp, func(_ key, at time.Time) bool { return now.Sub(at) > lookupTTL })
	return err
}

// expendable reports whether a template has no image, or has it on a node that lacks disk space and would not evict it.
func (c *Cache) expendable(t *types.Template) bool {
	b, ok := t.Tagged(types.DefaultTag)
	return !ok || !templates.CanPull(&b) && slices.ContainsFunc(c.cluster.Images.Holders(b.ImageDigest), func(n types.NodeID) bool { return c.cluster.Nodes.DiskPressure(n) != "" })
}

// evictFor deletes the least recently used of a project's other idle images, and reports whether it did.
func (c *Cache) evictFor(ctx context.Context, k key) bool {
	all, _ := c.entries(ctx, time.Now(), templates.VisibleIn(types.ScopeOf(ctx))) // the caller reports the full quota
	i := slices.IndexFunc(all, func(e entry) bool {
		return e.Project == k.project && e.Names[0] != k.image.String() && time.Since(e.used) >= minIdle
	})
	return i >= 0 && c.mayDelete(ctx) && c.delete(ctx, all[i]) == nil
}

func (c *Cache) delete(ctx context.Context, e entry) error {
	return c.templates.DeleteTemplate(types.InProject(ctx, e.Project), string(e.ID))
}
