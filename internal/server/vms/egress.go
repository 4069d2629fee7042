package vms

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// SetEgress replaces a VM's outbound rules. nil gives it internet access, up to its project's ceiling.
// Errors: ErrNotFound, ErrDenied beyond the ceiling, ErrUnavailable.
func (vs *Manager) SetEgress(ctx context.Context, ref string, rules *types.EgressRules) (VM, error) {
	v, release, err := vs.lock(ctx, ref)
	if err != nil {
		return VM{}, err
	}
	defer release()
	if v.Egress, err = vs.cluster.Ceilings.Of(v.Project).Admit(rules, false); err != nil {
		return VM{}, err
	}
	return vs.withStatus(v), vs.putEgress(ctx, &v)
}

// ApplyCeiling narrows a VM's rules to its project's ceiling. Errors: those of SetEgress.
func (vs *Manager) ApplyCeiling(ctx context.Context, id types.VMID) error {
	if v, ok := vs.cfg.Records.VMOf(id); !ok || vs.cluster.Ceilings.Of(v.Project) == nil {
		return nil
	}
	v, release, err := vs.lock(ctx, string(id))
	if err != nil {
		return err
	}
	defer release()
	before := v.Egress
	if v.Egress = vs.cluster.Ceilings.Of(v.Project).Narrow(before); v.Egress == before {
		return nil
	}
	return vs.putEgress(ctx, &v)
}

// putEgress has the node enforce v's rules before it stores them, so that the record shows no rules that are not in effect.
func (vs *Manager) putEgress(ctx context.Context, v *types.VM) error {
	if err := vs.put(ctx, v.Node, v, nil, 0); err != nil {
		return fmt.Errorf("set the outbound rules of VM %s: %w", v.Name, err)
	}
	_, err := vs.cfg.Records.UpdateVM(context.WithoutCancel(ctx), *v, func(stored *types.VM) error { stored.Egress = v.Egress; return nil })
	return err
}

// lock returns a VM, and excludes other updates until release is called. Each update sends the node the whole definition, so a concurrent
// one could restore earlier rules.
func (vs *Manager) lock(ctx context.Context, ref string) (v types.VM, release func(), err error) {
	if v, err = vs.findNotMoving(ctx, ref); err != nil {
		return v, nil, err
	}
	if release, err = vs.updates.Acquire(ctx, v.ID); err != nil {
		return v, nil, errdefs.Unavailablef("timed out waiting for another change of VM %s", v.Name)
	}
	if v, err = vs.findNotMoving(ctx, string(v.ID)); err != nil {
		release()
		return v, nil, err
	}
	return v, release, nil
}
