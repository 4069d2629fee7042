package templates

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// resultTTL is how long clients can poll a finished build that its template no longer needs.
	resultTTL  = time.Hour
	maxRetired = 1024
	// maxRetiredError limits the error text of such a build.
	maxRetiredError = 1024
)

// retire records the results of builds that were dropped from a template, and deletes expired ones. It also deletes the oldest expired
// aliases beyond maxMerged.
func retire(t *types.Template, dropped []types.Build, now time.Time) {
	expired := func(b types.Build) bool { return ended(b) && now.Sub(b.FinishedAt) > resultTTL }
	var all []types.Build
	for _, b := range dropped {
		all = append(all, types.Build{
			ID: b.ID, Merged: b.Merged, State: b.State, Error: wire.Clip(b.Error, maxRetiredError), FailedStep: b.FailedStep,
			ImageDigest: b.ImageDigest, ImageBytes: b.ImageBytes, Resources: b.Resources, CreatedAt: b.CreatedAt, FinishedAt: b.FinishedAt,
		})
	}
	all = slices.DeleteFunc(append(all, t.Retired...), expired)
	t.Retired = all[:min(len(all), maxRetired)]
	aliases := 0
	for i, b := range t.Builds {
		if aliases += len(b.Merged); aliases > maxMerged && expired(b) {
			t.Builds[i].Merged = nil
		}
	}
}

// pins counts the requests that are about to start a sandbox from each build. Newer builds do not displace such a build, and its last
// copy is not evicted. A pinned template ID means that an image of the template is being pulled again.
type pins struct {
	mu     sync.Mutex
	counts map[string]int
}

// hold pins a build until ctx is done, or at most for the limit.
func (p *pins) hold(ctx context.Context, id string, limit time.Duration) {
	p.add(id, 1)
	ctx, cancel := context.WithTimeout(ctx, limit)
	context.AfterFunc(ctx, func() {
		cancel()
		p.add(id, -1)
	})
}

func (p *pins) add(id string, n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.counts == nil {
		p.counts = map[string]int{}
	}
	if p.counts[id] += n; p.counts[id] == 0 {
		delete(p.counts, id)
	}
}

func (p *pins) has(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counts[id] > 0
}
