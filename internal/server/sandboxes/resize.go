package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// resizeSteps is the greatest number of pauses and resumes in a resize.
const resizeSteps = 4

// Resize reboots a running or paused sandbox from its files with other resources, on its node. Zero fields are unchanged.
// Errors: ErrInvalid, ErrNotFound, ErrExhausted if capacity or quota is lacking, ErrUnsupported if its node cannot provide the GPUs, ErrUnavailable.
func (c *Manager) Resize(ctx context.Context, id types.SandboxID, size types.Resources) (types.Sandbox, error) {
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	if size == (types.Resources{}) {
		return types.Sandbox{}, errdefs.Invalidf("no resources were specified: set the CPUs, the memory, the disk or the GPUs")
	}
	if err := c.checkResize(ctx, &h.Sandbox, size); err != nil {
		return types.Sandbox{}, err
	}
	return c.reboot(ctx, h, size, "resize")
}

// checkResize applies the maximum size of the sandbox's template, while that exists.
func (c *Manager) checkResize(ctx context.Context, s *types.Sandbox, size types.Resources) error {
	t, err := c.templates.Records.Template(ctx, string(s.TemplateID))
	if errors.Is(err, errdefs.ErrUnavailable) {
		return err
	}
	if i := slices.IndexFunc(t.Builds, func(b types.Build) bool { return b.ImageDigest == s.ImageDigest }); i >= 0 {
		return checkMaxSize(cmp.Or(s.TemplateName, string(t.ID)), &t.Builds[i], size, s.Resources)
	}
	return nil
}

// checkMaxSize rejects a size above the maximum of a build. Zero fields of size are not requested, and are those of current.
func checkMaxSize(template string, b *types.Build, size, current types.Resources) error {
	limit := cluster.OrElse(b.MaxResources, size)
	if size.Fits(limit) {
		return nil
	}
	return errdefs.Invalidf("the requested size exceeds the maxCpuCount or maxMemoryMB of template %q: request at most %d CPUs and %d MiB",
		template, cmp.Or(limit.MilliCPU, current.MilliCPU)/1000, cmp.Or(limit.MemoryBytes, current.MemoryBytes)>>20)
}

// Restart reboots a running or paused sandbox from its files. It keeps its state and timeout. Errors: those of Resize.
func (c *Manager) Restart(ctx context.Context, id types.SandboxID) (types.Sandbox, error) {
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil || h.Sandbox.State == types.StatePaused && h.Sandbox.PausedKind == types.CheckpointFiles { // its next resume is a restart
		return h.Sandbox, err
	}
	return c.reboot(ctx, h, types.Resources{}, "restart")
}

func (c *Manager) reboot(ctx context.Context, h cluster.Handle, size types.Resources, verb string) (types.Sandbox, error) {
	return c.admitResume(ctx, h, admission.Resume{Size: size}, func(h cluster.Handle, _ *admission.Ticket) (types.Sandbox, error) {
		return c.rebootNow(ctx, h, size, verb)
	})
}

func (c *Manager) rebootNow(ctx context.Context, h cluster.Handle, size types.Resources, verb string) (types.Sandbox, error) {
	id := h.Sandbox.ID
	if err := c.checkDamage(&h.Sandbox); err != nil {
		return types.Sandbox{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, resizeSteps*h.Sandbox.Resources.SaveTimeout(c.cluster.Limits.CreateDeadline))
	defer cancel()
	release, err := c.cluster.LockForResume(ctx, &h)
	if err != nil {
		return types.Sandbox{}, err
	}
	defer release()
	size = cluster.OrElse(size, h.Sandbox.Resources)
	if err := cmp.Or(cluster.CheckResources(size), h.Sandbox.Engine.CheckGPUs(size)); err != nil {
		return types.Sandbox{}, err
	}
	if err := c.cluster.Nodes.RecordOf(h.Sandbox.NodeID).Require(types.FeatureGPUs); err != nil && size.GPUs > 0 {
		return types.Sandbox{}, err
	}
	return c.replaceGuest(ctx, &h, size, fmt.Sprintf("%s sandbox %s", verb, id), func() (guestResponse, error) {
		return cluster.Command(ctx, c.cluster, &h, cluster.AgentClient.Resize, &agentv1.ResizeRequest{Id: string(id), Resources: wire.ResourcesToWire(size), Permitted: true})
	})
}
