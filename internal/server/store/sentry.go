package store

import (
	"context"
	"errors"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func (s *Store) sentries() collection[string] {
	return newCollection[string](s.client, "sentries", "sentry")
}

// TrustedSentries returns the digests that TrustSentry has recorded. A store that only 0.1 and 0.2 have used has none.
func (s *Store) TrustedSentries(ctx context.Context) ([]string, error) {
	records, _, err := s.sentries().list(ctx)
	return values(records), err
}

// TrustSentry records the digest of the sentry binary that a server was released with, and returns all that were ever recorded.
func (s *Store) TrustSentry(ctx context.Context, digest string) ([]string, error) {
	digests, err := s.TrustedSentries(ctx)
	if err != nil || slices.Contains(digests, digest) {
		return digests, err
	}
	_, err = s.sentries().put(ctx, digest, digest)
	return append(digests, digest), err
}

// CountFirstGVisorInBucket counts the snapshots, templates and paused sandboxes in the bucket that types.FirstGVisor saved.
func (s *Store) CountFirstGVisorInBucket(ctx context.Context) (n int, err error) {
	stored, storedErr := s.Stored(ctx)
	templates, templatesErr := s.Templates(ctx)
	replicas, replicasErr := s.Replicas(ctx)
	inBucket := make(map[string]bool, len(stored))
	for _, c := range stored {
		inBucket[c.Checkpoint] = true
	}
	for i := range templates {
		for j := range templates[i].Builds {
			if b := &templates[i].Builds[j]; inBucket[b.ID] && b.GVisor() == types.FirstGVisor {
				n++
			}
		}
	}
	for i := range replicas {
		if r := &replicas[i]; r.Bucket && r.Engine.UsesSentry() && (r.MadeOn == nil || r.MadeOn.EngineVersion == types.FirstGVisor) {
			n++
		}
	}
	return n, errors.Join(storedErr, templatesErr, replicasErr)
}
