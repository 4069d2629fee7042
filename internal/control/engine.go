package control

import (
	"fmt"

	"github.com/cloister-dev/cloister/internal/sandbox"
	"github.com/cloister-dev/cloister/internal/scheduler"
)

// engineOf returns what is to run a sandbox: what has saved its processes or, without any, what its create or else its template says.
// Errors: ErrInvalid, ErrUnsupported for what the engine does not have.
func engineOf(t *sandbox.Template, b *sandbox.Build, req *CreateRequest) (sandbox.Engine, error) {
	engine := t.Engine
	if name := req.Metadata[sandbox.KeyEngine]; name != "" {
		var err error
		if engine, err = sandbox.ParseEngine(name); err != nil {
			return "", fmt.Errorf("metadata %s: %w", sandbox.KeyEngine, err)
		}
	}
	switch {
	case b.Checkpoint != "" && t.Kind == sandbox.TemplateSnapshot && req.Metadata[sandbox.KeyEngine] == "":
		engine = b.Engine
	case b.Checkpoint != "" && b.Engine != engine:
		return "", sandbox.Unsupportedf("template %q holds what was saved by the engine %s, which alone can go on from there, not %s: build it again with --engine %[3]s, on nodes of this version, or choose %[2]s",
			req.Template, b.Engine, engine)
	}
	if engine != "" && len(req.Volumes) > 0 {
		return "", sandbox.Unsupportedf("sandboxes of the engine %s have no volumes: leave them out, or choose the engine %s", engine, sandbox.Engine(""))
	}
	return engine, nil
}

// placeEngine has the scheduler look for nodes that have the engine, and first for those whose hardware runs machines.
func placeEngine(req *scheduler.Request, engine sandbox.Engine) error {
	if engine == "" {
		return nil
	}
	req.Engine = engine.AtNode()
	fast, err := scheduler.ParsePreferences(sandbox.LabelAccel + "=kvm*100")
	if err != nil {
		return err
	}
	req.Preferences = append(req.Preferences, fast...)
	return nil
}
