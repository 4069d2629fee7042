package templates

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Workers of one job build the same template at the same time. The first of identical builds runs, and the IDs of the others become its
// aliases. Only builds through E2B's API merge: the clients of /v1 cancel their builds, which must not affect each other.

// maxMerged limits the aliases of one build.
const maxMerged = 4096

// recipeKey identifies everything that a node receives for a build, except its size. It covers credentials, so it is never stored.
type recipeKey [sha256.Size]byte

func keyOfRecipe(msg *agentv1.BuildRequest) (recipeKey, error) {
	msg = proto.CloneOf(msg)
	msg.BuildId = ""
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(msg)
	if err != nil {
		return recipeKey{}, errdefs.Invalidf("encode the build: %v", err)
	}
	return sha256.Sum256(raw), nil
}

// offer lets identical builds merge into one that has just started.
func (b *Builds) offer(id string, key recipeKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.trackedOf(id)
	t.recipe, t.offeredAt = key, time.Now()
}

// offered returns the start times of the builds with a recipe, by ID.
func (b *Builds) offered(key recipeKey) map[string]time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := map[string]time.Time{}
	for id, t := range b.known {
		if t.recipe == key {
			out[id] = t.offeredAt
		}
	}
	return out
}

var errNoTwin = errors.New("no identical build")

// merge replaces a waiting build with an identical one that had not finished when it was requested. A build that skips the cache
// accepts only one that started after its request. It requires starting. Errors: errNoTwin.
func (c *Manager) merge(ctx context.Context, next *task, key recipeKey) (types.Template, error) {
	twins := c.Builds.offered(key)
	if len(twins) == 0 || !next.message.GetSdk() {
		return types.Template{}, errNoTwin
	}
	forced := next.message.GetForce() || slices.ContainsFunc(next.message.GetSteps(), (*agentv1.BuildStep).GetForce)
	return c.changeTemplate(ctx, next.template, func(t *types.Template) error {
		own, _ := t.Build(next.build)
		i := slices.IndexFunc(t.Builds, func(b types.Build) bool {
			started, same := twins[b.ID]
			current := b.State == types.BuildBuilding || b.State == types.BuildReady && b.FinishedAt.After(own.CreatedAt)
			sized := b.Resources == own.Resources && b.MaxResources == own.MaxResources
			return same && current && sized && len(b.Merged) < maxMerged && (!forced || started.After(own.CreatedAt))
		})
		if i < 0 || own.State != types.BuildWaiting {
			return errNoTwin
		}
		twin := &t.Builds[i]
		absorb(twin, &own)
		if twin.State == types.BuildReady {
			claimTags(t, twin.ID, own.Tags, time.Now().UTC())
		}
		t.Builds = slices.DeleteFunc(t.Builds, func(b types.Build) bool { return b.ID == own.ID })
		return nil
	})
}

// absorb gives a build the ID and the tags of another. Readers share the old slices and map.
func absorb(b, other *types.Build) {
	requests := map[string]time.Time{}
	maps.Copy(requests, b.TagRequests)
	for _, tag := range other.Tags {
		if !slices.Contains(b.Tags, tag) {
			b.Tags = append(slices.Clip(b.Tags), tag)
		} else if requestTime(b, tag).After(other.CreatedAt) {
			continue
		}
		requests[tag] = other.CreatedAt
	}
	b.Merged, b.TagRequests = append(slices.Clip(b.Merged), other.ID), requests
}

// requestTime returns when a client last requested the build under a tag.
func requestTime(b *types.Build, tag string) time.Time {
	return cmp.Or(b.TagRequests[tag], b.CreatedAt)
}

// LatestTags returns a template's tags as they will be if its running builds succeed.
func LatestTags(t types.Template) types.Tags {
	t.Tags = maps.Clone(t.Tags)
	for _, b := range t.Builds {
		if b.State == types.BuildBuilding {
			claimTags(&t, b.ID, b.Tags, b.CreatedAt)
		}
	}
	return t.Tags
}
