package imagecache

import (
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func hasUser(b *types.Build) bool { return b.Config != nil && b.Config.User != "" }

// ResolveWithUser is Resolve for a build whose Config has the image's user and working directory. It pulls an image again if an earlier
// release has cached it without them. Errors: those of Resolve; ErrUnsupported if a node of such a release has just pulled it.
func (c *Cache) ResolveWithUser(ctx context.Context, ref string, by Caller) (types.Template, types.Build, error) {
	t, b, err := c.Resolve(ctx, ref, by)
	if err != nil || hasUser(&b) {
		return t, b, err
	}
	k, _ := c.keyOf(ctx, ref, by.Mode) // Resolve has parsed it
	if b.CreatedAt.Before(c.started) || time.Since(b.FinishedAt) >= lookupTTL {
		if err := by.mayPull(); err != nil {
			return t, b, fmt.Errorf("image %s must be pulled again for its USER and WORKDIR: %w", k.image, err)
		}
		p, err := c.pull(ctx, k, by.Role, withUser)
		for err == nil && p.Build == b.ID { // it has joined a lookup of the tag, which found no change
			p, err = c.pull(ctx, k, by.Role, withUser)
		}
		if err != nil {
			return t, b, err
		}
		if t, b, err = c.await(ctx, k, p.Build); err != nil || hasUser(&b) {
			return t, b, err
		}
	}
	return t, b, errdefs.Unsupportedf("a node of an earlier version has pulled image %s without its USER and WORKDIR; upgrade the nodes, and run `cloister template rm %[1]s`", k.image)
}
