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

// BucketImages returns the last listing.
func (f *NodeTable) BucketImages() BucketImages {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.bucket
}

// SetBucketImages records a listing. before is the result of BucketImages from before the listing started.
func (f *NodeTable) SetBucketImages(before BucketImages, complete map[string]bool, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bucket.Complete, f.bucket.ListedAt, f.bucket.listed = complete, now, before.changes
}

// InvalidateBucketImages marks the listing as stale.
func (f *NodeTable) InvalidateBucketImages() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bucket.changes++
}

// Fetchable reports whether a ready node has an image or checkpoint, or the bucket may have the image.
func (f *NodeTable) Fetchable(what string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fetchable(what)
}

// mayBeInBucket requires mu.
func (f *NodeTable) mayBeInBucket(what string) bool {
	return f.bucket.Complete[what] || f.limits.Bucket && f.bucket.Stale() && strings.HasPrefix(what, "sha256:")
}
