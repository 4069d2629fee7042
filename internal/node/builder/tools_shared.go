package builder

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/image"
)

// sharedTools reuses an installation of tools between those images of a project that have the same system files. The step cache has the
// layer under key. A second, empty step names the files that the layer was installed over.
type sharedTools struct {
	run *run
	// base is nil if the image cannot be read. The installation then reports that.
	base *image.Fingerprint
	key  string
}

func (r *run) sharedTools(ctx context.Context, install string) sharedTools {
	base, err := r.images.Fingerprint(ctx, r.base.Digest)
	if err != nil {
		return sharedTools{}
	}
	return sharedTools{r, base, hashOf("tools", r.spec.stepKey(base.System()), install)}
}

// lookUp returns a layer that fits the base. It waits for a build that is installing the same tools, but only once: after a failure, the
// waiting builds would otherwise time out one by one. The caller must release the claim on key.
func (s sharedTools) lookUp(ctx context.Context) (layer string, cached bool) {
	if s.base == nil || s.run.spec.force {
		return "", false
	}
	if layer, cached = s.cached(); cached {
		return layer, true
	}
	if c := s.run.claimStep(s.key); c.by != s.run.bd {
		s.run.bd.slot.release()
		s.run.bd.info(stepBase, fmt.Sprintf("waiting for build %s, which installs the same tools", c.by.id))
		select {
		case <-c.done:
		case <-ctx.Done():
		}
	}
	return s.cached()
}

func (s sharedTools) cached() (layer string, ok bool) {
	if layer, ok = s.run.images.StepLayer(s.key); !ok {
		return "", false
	}
	under, err := s.base.Under(layer)
	_, ok = s.run.images.StepLayer(hashOf(s.key, layer, under))
	return layer, ok && err == nil
}

// put offers the base's layer to other images.
func (s sharedTools) put(layer string) error {
	if s.base == nil || layer == "" {
		return nil
	}
	under, err := s.base.Under(layer)
	if err != nil {
		return err
	}
	return errors.Join(s.run.images.PutStep(hashOf(s.key, layer, under), ""), s.run.images.PutStep(s.key, layer))
}
