package cluster

import (
	"strings"
	"time"
)

// BucketImages is the last listing of the evicted images in the bucket. The store has no record of them, so a backup cannot be older than
// the bucket.
type BucketImages struct {
	// Complete has the images with any object in the bucket, and whether they have a complete copy. It is replaced, never modified.
	Complete map[string]bool
	ListedAt time.Time
	// changes counts the events after which the bucket may have another image. listed is its value when the listing started.
	changes, listed int
}

// Stale reports whether the bucket may have images that the listing lacks.
func (b BucketImages) Stale() bool { return b.changes != b.listed }

// Listing returns the last listing.
func (t *ImageTable) Listing() BucketImages {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	return t.bucket
}

// SetListing records a listing. before is the result of Listing from before the listing started.
func (t *ImageTable) SetListing(before BucketImages, complete map[string]bool, now time.Time) {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	t.bucket.Complete, t.bucket.ListedAt, t.bucket.listed = complete, now, before.changes
}

// InvalidateListing marks the listing as stale.
func (t *ImageTable) InvalidateListing() {
	t.nodes.mu.Lock()
	defer t.nodes.mu.Unlock()
	t.bucket.changes++
}

// mayBeInBucket requires mu.
func (t *ImageTable) mayBeInBucket(what string) bool {
	return t.bucket.Complete[what] || t.nodes.limits.Bucket && t.bucket.Stale() && strings.HasPrefix(what, "sha256:")
}
