package builder

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

// runStages runs all stages. The last one runs in r itself.
func (r *run) runStages(ctx context.Context) error {
	steps := r.spec.steps
	if len(steps) == 0 || steps[0].Type != recipe.Stage {
		return r.steps(ctx, 0, len(steps))
	}
	r.closeSandbox() // a build has one sandbox at a time
	r.stages = map[string]string{}
	for head := 0; ; {
		n := slices.IndexFunc(steps[head+1:], func(s recipe.Step) bool { return s.Type == recipe.Stage })
		if n < 0 {
			return r.steps(ctx, head+1, len(steps))
		}
		if err := r.runStage(ctx, head, head+1+n); err != nil {
			return err
		}
		head += 1 + n
	}
}

// runStage builds the image of the stage that starts with the step head and ends before the step end.
func (r *run) runStage(ctx context.Context, head, end int) error {
	s, at := r.spec.steps[head], strconv.Itoa(head+1)
	r.enterStep(head)
	r.bd.info(at, fmt.Sprintf("building step %s/%d: %s", at, len(r.spec.steps), stepText(s)))
	stage := &run{Builder: r.Builder, bd: r.bd, spec: r.spec, base: r.base, guest: r.guest, layers: slices.Clone(r.layers), stages: r.stages}
	defer stage.closeSandbox()
	if sources := s.Args[1:]; len(sources) > 0 {
		if err := stage.startFrom(ctx, sources, end > head+1); err != nil {
			return failedAt(at, err)
		}
	}
	if err := stage.steps(ctx, head+1, end); err != nil {
		return err
	}
	stage.closeSandbox()
	im, err := stage.compose(ctx, stage.layers)
	r.stages[s.Args[0]] = im.Digest
	return failedAt(at, err)
}

// startFrom replaces the base with another image.
func (r *run) startFrom(ctx context.Context, sources []string, hasSteps bool) error {
	from := &buildSpec{image: stageRequest(r.spec.image, sources), cache: r.spec.cache, force: r.spec.force}
	base, err := r.fetchBase(ctx, r.bd, from)
	if err != nil {
		return err
	}
	r.base, r.guest, r.layers = base.Image, baseSettings(from, &base), nil
	if err := r.pin(ctx, r.spec, &base.Image); err != nil || !hasSteps {
		return err
	}
	return r.installTools(ctx, &base.Missing)
}

// stageRequest returns the request for a stage's image. The build's login is sent only to the registry of its own base.
func stageRequest(base image.Request, sources []string) image.Request {
	req := image.Request{Sources: sources, Restrictions: base.Restrictions}
	if own := registries(sources); len(own) == 1 && slices.Contains(registries(base.Sources), own[0]) {
		req.Username, req.Password = base.Username, base.Password
	}
	return req
}

func registries(sources []string) (hosts []string) {
	for _, text := range sources {
		if s, err := image.ParseSource(text); err == nil && s.Kind == image.KindRegistry {
			host := s.Ref
			if ref, err := name.ParseReference(s.Ref); err == nil {
				host = ref.Context().RegistryStr()
			}
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// stepKeys returns the cache keys of steps on the current image. A copy from a stage depends on that stage's content.
func (r *run) stepKeys(steps []recipe.Step) ([]string, error) {
	steps = slices.Clone(steps)
	for i, s := range steps {
		if s.Type == recipe.CopyFrom {
			steps[i].FilesHash = r.stages[s.Origin()]
		}
	}
	return recipe.Keys(strings.Join(append([]string{r.spec.cacheKey(r.base.Digest)}, r.layers...), " "), r.guest, steps)
}
