package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/nvidia"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// gpuHost prepares the GPUs that the journal has assigned to a sandbox.
type gpuHost interface {
	Open(ctx context.Context, addresses []string) (*engine.GPUs, error)
}

// addGPUs gives a guest the GPUs that its sandbox has claimed.
func (gs *guests) addGPUs(ctx context.Context, r *journal.Record, spec *engine.Spec) (err error) {
	if len(r.GPUs) == 0 {
		return nil
	}
	if err := gs.checkGPUs(ctx, r, r.Resources); err != nil {
		return err
	}
	spec.Args = nvidia.WithSetup(spec.Args)
	spec.GPUs, err = gs.gpus.Open(ctx, r.GPUs)
	return err
}

// checkGPUs returns ErrUnsupported if a sandbox could not use the GPUs of a size on this node.
func (gs *guests) checkGPUs(ctx context.Context, r *journal.Record, size types.Resources) error {
	has := gs.journal.Totals().Capacity
	switch why := gs.cfg.MissingEngines[types.MissingGVisorGPU]; {
	case size.GPUs == 0:
		return nil
	case has.GPUs == 0:
		return errdefs.Unsupportedf("node %s offers no GPU", gs.cfg.Name)
	case !has.HasGPUModel(size.GPUModel):
		return errdefs.Unsupportedf("node %s has the GPU model %s, not %s", gs.cfg.Name, has.GPUModel, size.GPUModel)
	case why != "" && r.Engine.UsesSentry():
		return errdefs.Unsupportedf("node %s: %s", gs.cfg.Name, why)
	}
	if err := r.Engine.CheckGPUs(size); err != nil {
		return err
	}
	return gs.checkLibc(ctx, r.ImageDigest)
}

// checkLibc returns ErrUnsupported for an image whose programs cannot load the driver's libraries.
func (gs *guests) checkLibc(ctx context.Context, digest string) error {
	if _, ok := gs.glibcImages.Load(digest); ok {
		return nil
	}
	return gs.images.Inspect(ctx, digest, func(t *tree.Tree) error {
		has := func(pattern string) bool { return len(t.Glob(pattern)) > 0 }
		if has("/lib/ld-musl-*") && !slices.ContainsFunc([]string{"/lib/*/libc.so.6", "/lib64/libc.so.6"}, has) {
			return errdefs.Unsupportedf("the image uses musl, as Alpine does, and NVIDIA's libraries need glibc: use an image based on Debian, Ubuntu or Fedora")
		}
		gs.glibcImages.Store(digest, struct{}{})
		return nil
	})
}

// checkGPUsIdle returns engine.ErrGPUInUse, with the remedy, if a save of that kind would fail with it. It does not disturb the sandbox.
func (gs *guests) checkGPUsIdle(ctx context.Context, in *instance, kind types.CheckpointKind) error {
	e, ok := gs.engine.(engine.GPUWatcher)
	if !ok || kind != types.CheckpointMemory || len(in.record().GPUs) == 0 || !e.GPUInUse(ctx, in.id) {
		return nil
	}
	return fmt.Errorf("%w: end that process, or save only the files (--files, or keepMemory: false in a pause of E2B's SDKs)", engine.ErrGPUInUse)
}

// gpuFilesOnly completes the reason for a pause that would have saved memory if no GPU had been in use.
func gpuFilesOnly(reason string) string {
	const why = "only its files were saved, because a process was using a GPU"
	if reason == "" {
		return why
	}
	return reason + "; " + why
}

// releaseGPUs frees the GPUs of a paused sandbox.
//
// Preconditions: the caller holds in.op, and there is no guest.
func (gs *guests) releaseGPUs(ctx context.Context, in *instance) error {
	r := in.record()
	if !r.KeepsGPUs() {
		return nil
	}
	r, err := gs.journal.ReleaseGPUs(context.WithoutCancel(ctx), r)
	if err != nil {
		return fmt.Errorf("release the GPUs of sandbox %s: %w", in.id, err)
	}
	in.set(&r)
	gs.wakeReporters() // no change reports the freed capacity
	return nil
}
