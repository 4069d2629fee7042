package daemon

import (
	"context"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu"
	"github.com/cloister-dev/cloister/internal/node/agent"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// addQEMUEngine enables the qemu sandbox engine if the host has what it needs.
func (env *environment) addQEMUEngine(ctx context.Context, n *nodeRole, cfg *agent.Config, deps *agent.Deps) error {
	tools, err := n.vms.Tools()
	if err != nil {
		cfg.LacksEngine(types.EngineQEMU.NodeCapability(), err)
		return nil
	}
	first, err := env.binaries.agent(ctx)
	if err != nil {
		return err
	}
	e, err := qemu.New(qemu.Config{
		Root: env.path("node", "qemu"), Program: tools.QEMU, Hardware: tools.Hardware, KVM: tools.Accel == vmm.AccelKVM,
		Kernels: env.cfg.KernelDir, InitBinary: first, Groups: n.engine.Groups(), Logger: env.log, MayEmulate: n.emulation.check,
	})
	if err != nil {
		env.log.InfoContext(ctx, "the qemu sandbox engine is unavailable on this node", slog.Any("err", err))
		cfg.LacksEngine(types.EngineQEMU.NodeCapability(), err)
		return nil
	}
	n.addEngine(cfg, deps, types.EngineQEMU, e)
	return nil
}
