package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// SetEgress replaces a running sandbox's outbound rules and its injection, and returns once its node enforces them. nil gives the sandbox
// internet access, up to its project's ceiling.
// Errors: ErrInvalid, ErrDenied beyond the ceiling, ErrNotFound, ErrConflict if it is paused.
func (c *Manager) SetEgress(ctx context.Context, id types.SandboxID, rules *types.EgressRules, in types.Injection) (box types.Sandbox, err error) {
	if err := rules.Check(); err != nil {
		return types.Sandbox{}, err
	}
	err = c.cluster.WhileSteady(ctx, id, func(h cluster.Handle) error {
		admitted, err := c.cluster.Ceilings.Of(h.Sandbox.Project).Admit(rules, in.Proxy.Address != "")
		if err != nil {
			return err
		}
		return c.injection.Replace(ctx, id, admitted, in, func(rules *types.EgressRules) (err error) {
			box, err = c.sendEgress(ctx, id, rules)
			return err
		})
	})
	return box, err
}

// initialRules returns the rules of a new sandbox: those of the request, the template or the snapshot's source, within the project's ceiling.
func initialRules(ctx context.Context, cl *cluster.Cluster, req *CreateRequest, t *types.Template, b *types.Build) (*types.EgressRules, error) {
	limit := cl.Ceilings.Of(types.ScopeOf(ctx).Project())
	rules, err := limit.Admit(req.Egress, req.Injection.Proxy.Address != "")
	switch {
	case req.Egress != nil:
	case req.AllowInternet && (req.AsksForInternet || req.Injection.Proxy.Address != ""):
		rules = limit.Narrow(t.Egress)
	case req.AllowInternet:
		rules = limit.Narrow(cmp.Or(t.Egress, b.Egress))
	default:
		rules = nil
	}
	return rules, err
}

// ApplyCeiling narrows the rules of a running sandbox to its project's ceiling. Errors: those of SetEgress.
func (c *Manager) ApplyCeiling(ctx context.Context, id types.SandboxID) error {
	if box, _ := c.cluster.Index.Get(id); box.State != types.StateRunning || !c.exceedsCeiling(&box) {
		return nil
	}
	_, err := c.amendEgress(ctx, id, func(limit *types.EgressCeiling, rules *types.EgressRules) (*types.EgressRules, error) {
		return limit.Narrow(rules), nil
	})
	return err
}

// narrowPaused applies the ceiling to a paused sandbox before its processes run again, and updates h. The caller has claimed it for a resume.
func (c *Manager) narrowPaused(ctx context.Context, h *cluster.Handle) error {
	box, _ := c.cluster.Index.Get(h.Sandbox.ID) // h may predate the claim
	if box.State != types.StatePaused || !c.exceedsCeiling(&box) {
		return nil
	}
	box, err := c.commandEgress(ctx, *h, c.cluster.Ceilings.Of(box.Project).Narrow(box.OutboundRules()))
	if err == nil {
		h.Sandbox = box
	}
	return err
}

func (c *Manager) exceedsCeiling(box *types.Sandbox) bool {
	rules := box.OutboundRules()
	return c.cluster.Ceilings.Of(box.Project).Narrow(rules) != rules
}

// AddEgress adds entries to a running sandbox's rules, and retains its injection. Errors: those of SetEgress.
func (c *Manager) AddEgress(ctx context.Context, id types.SandboxID, allow, deny []string) (types.Sandbox, error) {
	return c.amendEgress(ctx, id, func(limit *types.EgressCeiling, old *types.EgressRules) (*types.EgressRules, error) {
		rules := *cmp.Or(old, &types.EgressRules{})
		rules.Allow, rules.Deny = union(rules.Allow, allow), union(rules.Deny, deny)
		if err := rules.Check(); err != nil {
			return nil, err
		}
		return limit.Admit(&rules, rules.Proxied)
	})
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// amendEgress derives a sandbox's new rules from its current ones. change must not alter their injection.
func (c *Manager) amendEgress(ctx context.Context, id types.SandboxID, change func(*types.EgressCeiling, *types.EgressRules) (*types.EgressRules, error)) (types.Sandbox, error) {
	release, err := c.injection.Lock(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	defer release()
	box, err := c.cluster.Live(ctx, id)
	if err != nil {
		return box, err
	}
	rules, err := change(c.cluster.Ceilings.Of(box.Project), box.OutboundRules())
	if err != nil {
		return box, err
	}
	return c.sendEgress(ctx, id, rules)
}

// InjectionOf returns a sandbox's injection, without the proxy's password and CA certificate.
func (c *Manager) InjectionOf(box *types.Sandbox) types.Injection {
	spec := c.injection.SpecOf(box)
	return spec.Injection()
}

func (c *Manager) sendEgress(ctx context.Context, id types.SandboxID, rules *types.EgressRules) (types.Sandbox, error) {
	h, err := c.cluster.Resolve(ctx, id)
	if err != nil {
		return types.Sandbox{}, err
	}
	if h.Sandbox.State == types.StatePaused {
		return types.Sandbox{}, errdefs.Conflictf("sandbox %s is paused: resume it before you change its outbound rules", id)
	}
	return c.commandEgress(ctx, h, rules)
}

func (c *Manager) commandEgress(ctx context.Context, h cluster.Handle, rules *types.EgressRules) (types.Sandbox, error) {
	resp, err := cluster.ShortCommand(ctx, c.cluster, &h, cluster.AgentClient.SetEgress, &agentv1.SetEgressRequest{Id: string(h.Sandbox.ID), Egress: wire.EgressToWire(rules)})
	if err != nil {
		return types.Sandbox{}, egressError("set the outbound rules", &h.Sandbox, err)
	}
	return c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
}

// EgressLog returns up to limit entries of a sandbox's egress log after the given time, oldest first. The log of an ended sandbox is
// available while its node retains it. Errors: ErrNotFound.
func (c *Manager) EgressLog(ctx context.Context, id types.SandboxID, after time.Time, limit int) ([]types.EgressEntry, error) {
	if limit < 1 || limit > types.MaxEgressEntries {
		return nil, errdefs.Invalidf("limit %d: must be 1 to %d", limit, types.MaxEgressEntries)
	}
	box, err := c.cluster.Locate(ctx, id)
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Call(ctx, c.cluster, box.NodeID, cluster.AgentClient.EgressLog, &agentv1.EgressLogRequest{Id: string(id), After: wire.TimeToWire(after), Limit: int32(limit)})
	if err != nil {
		return nil, egressError("get the egress log", &box, err)
	}
	return wire.EgressLogFromWire(resp.GetEntries()), nil
}

// egressError converts a node's error for the caller.
func egressError(op string, box *types.Sandbox, err error) error {
	if errors.Is(err, errdefs.ErrNotFound) {
		return cluster.NotFound(box.ID)
	}
	return fmt.Errorf("%s of sandbox %s: %w", op, box.ID, err)
}
