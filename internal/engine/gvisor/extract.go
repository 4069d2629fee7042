package gvisor

import (
	"context"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// ExtractFiles implements engine.Extractor.
func (e *Engine) ExtractFiles(ctx context.Context, spec engine.Spec, dir string) (engine.Saved, error) {
	from, err := readManifest(spec.Checkpoint)
	if err != nil {
		return engine.Saved{}, err
	}
	if from.Kind != engine.SaveMemory {
		return engine.Saved{}, errdefs.Invalidf("checkpoint %s is not a memory checkpoint", spec.Checkpoint)
	}
	spec.NetNS, spec.Mounts = "", nil
	for _, path := range from.Mounts { // a stand-in server touches nothing in its directory
		spec.Mounts = append(spec.Mounts, engine.Mount{Dir: dir, Path: path})
	}
	if err := e.start(ctx, spec, true); err != nil {
		return engine.Saved{}, fmt.Errorf("load checkpoint: %w", err)
	}
	saved, err := e.Save(ctx, spec.ID, engine.SaveSpec{Dir: dir, Kind: engine.SaveFiles, Hold: true})
	undo, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	return saved, errors.Join(err, e.Stop(undo, spec.ID))
}

// setLoadOnly makes the start load the guest without running it. The guest's locks stay with their holder.
func (s *startOp) setLoadOnly() {
	s.loadOnly, s.from.Holder = true, lockHolder{}
	s.oci.Annotations[sentryproto.LoadOnlyAnnotation] = "true"
}
