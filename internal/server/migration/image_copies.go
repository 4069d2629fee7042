package migration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// relistAfter is the maximum age of the listing of the bucket's images.
const relistAfter = time.Hour

// imageCopy is a build's copy of an image in the bucket.
type imageCopy struct {
	name, digest, build string
	complete            bool
}

// imageSync plans a listing of the bucket's images if the last one is out of date, or has an image that no build uses.
func (p *copyPlan) imageSync() {
	if !p.limits.Bucket {
		return
	}
	unused := unusedImages(p.bucket.Complete, p.templates)
	if p.bucket.Stale() || len(unused) > 0 && !p.restoring || !p.bucket.ListedAt.IsZero() && p.now.Sub(p.bucket.ListedAt) > relistAfter {
		p.add(Job{kind: jobSyncImages})
	}
}

// syncImages lists the bucket's images and deletes the obsolete copies.
func (mg *Migrator) syncImages(ctx context.Context) error {
	node, copies, err := mg.listBucket(ctx)
	if err != nil {
		return err
	}
	return mg.removeObsolete(ctx, node, copies)
}

// UnrecordedImages returns the images that have a complete copy in the bucket, and that no build uses.
func (mg *Migrator) UnrecordedImages(ctx context.Context) ([]string, error) {
	if !mg.cluster.Limits.Bucket {
		return nil, nil
	}
	_, copies, err := mg.listBucket(ctx)
	if err != nil {
		return nil, err
	}
	all, err := mg.templates.Select(ctx, templates.UsingAny(imagesOf(copies))...)
	if err != nil {
		return nil, fmt.Errorf("read the templates: %w", err)
	}
	var digests []string
	for digest, complete := range unusedImages(imagesOf(copies), all) {
		if complete {
			digests = append(digests, digest)
		}
	}
	return digests, nil
}

// imagesOf returns the images of some copies, and whether each has a complete one.
func imagesOf(copies []imageCopy) map[string]bool {
	complete := map[string]bool{}
	for _, c := range copies {
		complete[c.digest] = complete[c.digest] || c.complete
	}
	return complete
}

// unusedImages returns the entries of the images that no build uses.
func unusedImages(images map[string]bool, all []types.Template) map[string]bool {
	unused := maps.Clone(images)
	for i := range all {
		for _, b := range all[i].Builds {
			delete(unused, b.ImageDigest)
		}
	}
	return unused
}

// listBucket lists the copies through a random node that has the bucket, and records the listing.
func (mg *Migrator) listBucket(ctx context.Context) (types.NodeID, []imageCopy, error) {
	before, nodes := mg.cluster.Images.Listing(), mg.cluster.Nodes.Summaries(time.Now())
	trusted := slices.ContainsFunc(mg.cluster.Nodes.Schedulable(), func(id types.NodeID) bool { return len(mg.cluster.Nodes.RecordOf(id).Reach()) == 0 })
	for _, i := range rand.Perm(len(nodes)) { //nolint:gosec // the order only avoids a faulty node
		if !nodes[i].Ready || trusted && len(nodes[i].Reach) > 0 {
			continue
		}
		copies, err := mg.listImageCopies(ctx, nodes[i].ID)
		if errors.Is(err, errdefs.ErrUnsupported) {
			continue
		}
		if err != nil {
			return "", nil, fmt.Errorf("node %s: list the images in the bucket: %w", nodes[i].ID, err)
		}
		mg.cluster.Images.SetListing(before, imagesOf(copies), time.Now())
		return nodes[i].ID, copies, nil
	}
	return "", nil, errdefs.Conflictf("no ready node can list the images in the bucket")
}

// listImageCopies returns this cluster's copies.
func (mg *Migrator) listImageCopies(ctx context.Context, node types.NodeID) (copies []imageCopy, err error) {
	resp, err := cluster.Call(ctx, mg.cluster, node, cluster.AgentClient.ListImageCopies, &agentv1.ListImageCopiesRequest{})
	for name, complete := range resp.GetCopies() {
		if digest, build, ours := mg.cluster.ParseImageCopy(name); ours {
			copies = append(copies, imageCopy{name: name, digest: digest, build: build, complete: complete})
		}
	}
	return copies, err
}

// removeObsolete reads the templates after the listing, so a copy's build is missing only if it was deleted.
func (mg *Migrator) removeObsolete(ctx context.Context, node types.NodeID, copies []imageCopy) error {
	if len(copies) == 0 || mg.cluster.MayDelete(ctx) != nil {
		return nil //nolint:nilerr // the listing has succeeded
	}
	all, err := mg.templates.Select(ctx, templates.UsingAny(imagesOf(copies))...)
	if err != nil {
		return fmt.Errorf("read the templates: %w", err)
	}
	for _, name := range obsoleteCopies(copies, all) {
		if _, err := cluster.Send(ctx, mg.cluster, node, cluster.AgentClient.RemoveImageCopy, &agentv1.RemoveImageCopyRequest{Name: name}); err != nil {
			return fmt.Errorf("node %s: remove image %s from the bucket: %w", node, name, err)
		}
	}
	return nil
}

// obsoleteCopies returns the copies of deleted builds, except those that other builds with the same image depend on. An eviction relies
// only on the copy of a build that exists, and build IDs are not reused. A deletion can therefore take effect at any later time.
func obsoleteCopies(copies []imageCopy, all []types.Template) (names []string) {
	builds, needed := map[string]bool{}, map[string]bool{}
	for i := range all {
		for _, b := range all[i].Builds {
			builds[b.ID], needed[b.ImageDigest] = true, true
		}
	}
	for _, c := range copies {
		if c.complete && builds[c.build] {
			delete(needed, c.digest)
		}
	}
	for _, c := range copies {
		if !builds[c.build] && !needed[c.digest] {
			names = append(names, c.name)
		}
	}
	return names
}
