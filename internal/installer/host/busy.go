package host

import (
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer"
)

// checkOtherServers reports whether another server continues the cluster after this removal. If all of several servers are removed, it
// rejects that while other members remain.
func (w *worker) checkOtherServers(ctx context.Context) (remains bool, err error) {
	var f installer.Facts
	if w.addPeerFacts(&f); f.ID == "" || f.Removed {
		return f.Removed, nil
	}
	if w.addServerFacts(ctx, &f); len(f.Members) == 0 {
		return false, errdefs.Unavailablef("the servers have no leader: start the other servers, or use --force")
	}
	w.leader = f.Leader
	rest := slices.DeleteFunc(f.Members, func(m installer.Member) bool { return m.ID == f.ID || slices.Contains(w.request.Leaving, m.Name) })
	remains = slices.ContainsFunc(rest, func(m installer.Member) bool { return m.Role == installer.RoleServer })
	if !remains && len(rest) > 0 && len(w.request.Leaving) > 0 {
		return false, errdefs.Conflictf("%s %s would have no server: remove it first, or use --force", rest[0].Role, rest[0].Name)
	}
	return remains, nil
}

// checkIdle rejects a removal that would destroy sandboxes or VMs. It skips a stopped daemon, which cannot be queried, and one that is
// still waiting for a cluster. On a node it ignores paused sandboxes, because only the server knows whether they have replicas.
func (w *worker) checkIdle(ctx context.Context) error {
	standing, err := join.ReadState(w.cfg.DataDir)
	if err != nil || w.request.Force || !standing.Running || standing.Role == "" || standing.Role == types.RoleProxy {
		return err
	}
	if remains, err := w.checkOtherServers(ctx); err != nil || remains {
		return err // the leader rejects the removal of a server whose own node has data
	}
	states := []string{"running"}
	if standing.Role == types.RoleServer {
		states = append(states, "paused")
	}
	own := w.client().WithProject(types.AllProjects)
	defer own.Close()
	sandboxes, _, err := own.ListSandboxes(ctx, client.ListSandboxesOptions{States: states, Limit: 1000})
	if err != nil {
		return fmt.Errorf("list the sandboxes on this host: %w; use --force to remove it without this check", err)
	}
	var machines []client.VM
	if standing.Role == types.RoleServer {
		machines, err = own.ListVMs(ctx)
	}
	if err != nil {
		return fmt.Errorf("list the VMs on this host: %w; use --force to remove it without this check", err)
	}
	if len(sandboxes)+len(machines) > 0 {
		return errdefs.Conflictf("there are %d sandboxes and %d VMs: delete them, move them with `cloister node drain`, or use --force to delete them all", len(sandboxes), len(machines))
	}
	return nil
}

// checkNodeRemoval rejects turning off a server's node while it has data, which would become unreachable.
func (w *worker) checkNodeRemoval(ctx context.Context, f *installer.Facts, is *join.State) []preflight.Finding {
	if is.Role != types.RoleServer || !w.cfg.ServerOnly || !slices.Contains(f.Changes, "server-only") || is.Running && is.Holder.Node == "" {
		return nil
	}
	detail, remedy := "its daemon is stopped, so its node cannot be checked", "start it with `cloister resume`"
	if is.Running {
		has, err := nodeContents(ctx, w.client(), string(is.Holder.Node))
		if has == "" && err == nil {
			return nil
		}
		if detail, remedy = "its node has "+has, "move or delete them"; err != nil {
			detail, remedy = "its node cannot be checked: "+err.Error(), "try again"
		}
	}
	return []preflight.Finding{{
		Check: "node data", Level: preflight.LevelFail, Detail: "the host is not listed as a node, but " + detail, Remedy: "list it in [node], or " + remedy,
	}}
}

// nodeContents names the first kind of data that a node has, or returns "".
func nodeContents(ctx context.Context, api *client.Client, id string) (string, error) {
	own := api.WithProject(types.AllProjects)
	defer own.Close()
	sandboxes, _, err := own.ListSandboxes(ctx, client.ListSandboxesOptions{States: []string{"running", "paused"}, Node: id, Limit: 1})
	if err != nil || len(sandboxes) > 0 {
		return "sandboxes", err
	}
	vms, err := own.ListVMs(ctx)
	if err != nil || slices.ContainsFunc(vms, func(vm client.VM) bool { return vm.NodeID == id }) {
		return "VMs", err
	}
	volumes, err := own.ListVolumes(ctx)
	if err != nil || slices.ContainsFunc(volumes, func(v client.Volume) bool { return v.NodeID == id }) {
		return "volumes", err
	}
	return "", nil
}
