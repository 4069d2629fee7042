package builder

import (
	"context"
	"fmt"
	"strconv"

	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// stepClaim announces that a build is running a step, so that other builds can wait for its result.
type stepClaim struct {
	by   *build
	done chan struct{}
}

// claimKey includes the proxy variables, because a step may hang without them.
func (r *run) claimKey(step string) string { return hashOf(step, fmt.Sprint(r.spec.runEnv)) }

// claimStep returns the claim on a step. It is the caller's unless another build has one.
func (r *run) claimStep(step string) stepClaim {
	key := r.claimKey(step)
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.claims[key]; !ok {
		r.claims[key] = stepClaim{by: r.bd, done: make(chan struct{})}
	}
	return r.claims[key]
}

func (r *run) releaseStep(step string) {
	key := r.claimKey(step)
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.claims[key]; c.by == r.bd {
		delete(r.claims, key)
		close(c.done)
	}
}

// lookUpStep returns the cached layer of a step, and waits if another build is running the step. After a miss, the caller has the claim.
func (r *run) lookUpStep(ctx context.Context, i int) (layer string, cached bool, err error) {
	for {
		c := r.claimStep(r.keys[i])
		if layer, cached = r.images.StepLayer(r.keys[i]); cached {
			r.releaseStep(r.keys[i])
			if layer != "" {
				r.closeSandbox() // it lacks the layer
			}
		}
		if cached || c.by == r.bd {
			return layer, cached, nil
		}
		r.closeSandbox() // the other build may need its capacity
		r.bd.slot.release()
		r.bd.info(strconv.Itoa(i+1), fmt.Sprintf("waiting for build %s, which runs the same step: %s", c.by.id, wire.Clip(stepText(r.spec.steps[i]), 100)))
		select {
		case <-c.done:
		case <-ctx.Done():
			return "", false, context.Cause(ctx)
		}
	}
}
