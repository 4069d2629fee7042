package daemon

import (
	"context"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/container"
	"github.com/cloister-dev/cloister/internal/node/agent"
)

func (env *environment) containerConfig(n *nodeRole) container.Config {
	return container.Config{Root: env.path("node", "container"), Cgroups: n.engine.Groups(), Logger: env.log}
}

// addContainerEngine enables the container engine if container-projects is set.
func (env *environment) addContainerEngine(ctx context.Context, n *nodeRole, cfg *agent.Config, deps *agent.Deps) error {
	if len(env.cfg.ContainerProjects) == 0 {
		return env.retireContainerEngine(ctx, n)
	}
	e, err := container.New(ctx, env.containerConfig(n))
	if err != nil {
		return fmt.Errorf("container-projects is set: %w", err)
	}
	n.containers = e
	n.addEngine(cfg, deps, types.EngineContainer, e)
	return nil
}

// retireContainerEngine stops the warm containers of a node that no longer has container-projects. It rejects a node with other containers,
// which must neither lose their files nor run beside other projects.
func (env *environment) retireContainerEngine(ctx context.Context, n *nodeRole) error {
	cfg := env.containerConfig(n)
	if _, err := os.Stat(cfg.Root); err != nil {
		return nil //nolint:nilerr // the engine was never enabled
	}
	records, err := n.journal.Records(ctx)
	if err != nil {
		return err
	}
	for i := range records {
		if r := &records[i]; r.Engine == types.EngineContainer && !r.State.Ended() && r.State != types.StatePaused && r.State != types.StateCreating {
			return errdefs.Invalidf("container-projects is empty, but sandbox %s is a %s container: set it again, and drain the node before you remove it", r.ID, r.State)
		}
	}
	return container.Purge(ctx, cfg)
}

// purgeEngines stops the guests of all engines.
func (env *environment) purgeEngines(ctx context.Context, n *nodeRole) error {
	if err := container.Purge(ctx, env.containerConfig(n)); err != nil { // first, because only it can kill a frozen container
		return err
	}
	return n.engine.Purge(ctx)
}
