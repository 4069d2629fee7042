package sandboxes

import (
	"cmp"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// engineOf returns a new sandbox's engine: that of its snapshot, or else the first choice among the request, the template, the project and
// the cluster. Errors: ErrInvalid, ErrUnsupported if the engine lacks a feature.
func (c *Manager) engineOf(p types.Project, t *types.Template, b *types.Build, req *CreateRequest) (types.Engine, error) {
	requested, snapshot := req.options.engine, t.Kind == types.TemplateSnapshot && b.Checkpoint != ""
	chosen := cmp.Or(requested, t.EngineName())
	if snapshot {
		chosen = cmp.Or(requested, b.Engine.String())
	}
	engine, err := c.cluster.EngineFor(p, chosen)
	switch foreign := b.Checkpoint != "" && b.Engine != engine; {
	case err != nil:
		return "", fmt.Errorf("metadata %s: %w", types.KeyEngine, err)
	case foreign && snapshot:
		return "", errdefs.Unsupportedf("snapshot %q was saved by the engine %s and cannot be restored by %s; choose %[2]s", req.Template, b.Engine, engine)
	case foreign && chosen != "" && engine.SavesMemory(): // any other sandbox boots the image
		return "", errdefs.Unsupportedf("template %q was saved by the engine %s and cannot be restored by %s; rebuild it with --engine %[3]s on nodes of this version, or choose %[2]s",
			req.Template, b.Engine, engine)
	case len(req.options.mounts) > 0 && !engine.MountsVolumes():
		return "", errdefs.Unsupportedf("the engine %s does not support volumes; omit them, or choose the engine %s", engine, types.EngineGVisor)
	}
	return engine, nil
}

// checkRemoteVolume returns ErrUnsupported if the engine cannot mount a volume that is not node-local. name is empty if there is none.
func checkRemoteVolume(engine types.Engine, name string) error {
	if name == "" || engine.MountsRemoteVolumes() {
		return nil
	}
	return errdefs.Unsupportedf("the engine %s mounts only node-local volumes, and volume %s is not one; use the storage class local, or choose the engine %s",
		engine, name, types.EngineGVisor)
}

// bootsForGPUs reports whether a sandbox of that size starts its template's processes itself. Those of a build have had no GPU.
func bootsForGPUs(t *types.Template, b *types.Build, size types.Resources) bool {
	return t.Kind != types.TemplateSnapshot && (size.GPUs > 0 || b.Resources.GPUs > 0)
}

// guestOf returns the settings of a new sandbox. They include the template's start command if the sandbox gets no running one from the
// build's checkpoint, or runs it whenever it boots from its files.
func guestOf(b *types.Build, engine types.Engine, env map[string]string, boots bool) types.GuestSettings {
	g := b.Guest
	setting := cmp.Or(env[recipe.StartOnBootVariable], g.Env[recipe.StartOnBootVariable])
	onBoot := setting == "on" || b.StartsOnBoot && setting != "off"
	if b.StartCommand+b.ReadyCommand != "" && (b.Engine != engine || !engine.SavesMemory() || boots || onBoot) {
		g.Startup = &types.Startup{Command: b.StartCommand, Ready: b.ReadyCommand, Guest: *cmp.Or(b.StartGuest, &b.Guest)}
	}
	return g
}

// How a request saves only the files, for errors.
const (
	filesOnlySave      = `--files, the kind "files", or keepMemory: false in E2B's SDKs`
	filesOnlyFork      = `--files, or the kind "files"`
	filesOnlyAutoPause = `--auto-pause-keeps files, the auto_pause_kind "files", or keepMemory: false in E2B's SDKs`
)

// saveKind returns what a request for a kind of checkpoint saves of a project's sandbox. instead describes the alternative to memory.
// Errors: ErrInvalid; ErrUnsupported if the engine cannot save memory, unless the project converts such requests.
func (c *Manager) saveKind(p types.Project, engine types.Engine, asked types.CheckpointKind, instead string) (agentv1.CheckpointKind, error) {
	kind, err := wire.KindToWire(asked)
	switch {
	case err != nil || engine.SavesMemory() || asked == types.CheckpointFiles:
		return kind, err
	case c.cluster.Defaults.Of(p).ConvertSaves:
		return agentv1.CheckpointKind_CHECKPOINT_KIND_FILES, nil
	}
	return 0, errdefs.Unsupportedf("the engine %s cannot save memory: save only the files (%s), or have all such requests converted with `cloister project convert-saves %s on`",
		engine, instead, p)
}

// checkGuestStart returns ErrConflict if the node of a sandbox must not start another guest of its engine.
func (c *Manager) checkGuestStart(box *types.Sandbox) error {
	if !box.Engine.UsesVM() {
		return nil
	}
	return c.cluster.CheckVMStart(box.NodeID)
}

// placeEngine requires nodes with the engine. For a VM, it prefers those with KVM.
func placeEngine(req *scheduler.Request, engine types.Engine) error {
	if req.Engine = engine.NodeCapability(); !engine.UsesVM() {
		return nil
	}
	fast, err := scheduler.ParsePreferences(types.LabelAccel + "=kvm*100")
	if err != nil {
		return err
	}
	req.Preferences = append(req.Preferences, fast...)
	return nil
}
