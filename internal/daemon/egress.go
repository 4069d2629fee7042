package daemon

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
	"github.com/cloister-dev/cloister/internal/node/overlay"
)

// withEgress adds outbound rules by name to a node's networks.
func (env *environment) withEgress(n *nodeRole, networks *overlay.Node) (*egress.Node, error) {
	roots, err := env.cfg.EgressRoots()
	if err != nil {
		return nil, err
	}
	return egress.New(egress.Config{
		Network: networks, Dir: env.path("node", "egress"), Program: selfExe, Log: env.log,
		Settings: filter.Settings{Resolvers: networks.Resolvers(), Blocked: append(env.cfg.DeniedRanges(), env.cfg.Range(), env.cfg.Overlay()), Roots: roots},
		Confine:  func(name string, pid int) error { return n.engine.ConfineHelper(name, egress.ProcessMemory, pid) },
		Knows:    func(id types.SandboxID) bool { return n.agent.Knows(id) || n.vms.Has(types.VMID(id)) },
	}), nil
}
