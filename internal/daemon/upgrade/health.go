package upgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// observeTimeout limits the queries to the previous version, which may be hung.
const observeTimeout = 30 * time.Second

// baseline is what a daemon had before its restart, and must have afterwards.
type baseline struct {
	at  time.Time
	pid int
	// members are the ready nodes and proxies, by ID. Their values are for messages.
	members   map[string]string
	sandboxes []string
	vms       []string
}

func localAPI(dataDir string) *client.Client { return client.NewLocal(datadir.SocketPath(dataDir)) }

// observe returns the baseline of a running daemon. It omits what the daemon does not report, so that a broken daemon can be upgraded.
// With alone, it omits the members and their sandboxes.
func observe(ctx context.Context, dataDir string, alone bool) baseline {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	api := localAPI(dataDir)
	defer api.Close()
	b := baseline{at: time.Now()}
	if !alone && datadir.IsServer(dataDir) {
		b.members, _ = readyMembers(ctx, api)
	}
	holder, _ := datadir.HolderOf(dataDir)
	b.pid = holder.PID
	for s, err := range api.WithProject(types.AllProjects).AllSandboxes(ctx, client.ListSandboxesOptions{States: []string{"running", "paused"}, Limit: 1000}) {
		if err == nil && (s.NodeID == string(holder.Node) || b.members[s.NodeID] != "") {
			b.sandboxes = append(b.sandboxes, s.ID)
		}
	}
	st, _ := localAgent(dataDir).status(ctx) // version 0.2 has no agent
	for id, state := range st.VMs {
		if state == types.VMRunning {
			b.vms = append(b.vms, id)
		}
	}
	return b
}

func readyMembers(ctx context.Context, api *client.Client) (map[string]string, error) {
	out := make(map[string]string)
	nodes, nodesErr := api.ListNodes(ctx)
	for i := range nodes {
		if n := &nodes[i]; n.State != string(types.NodeSuspect) && n.State != string(types.NodeDown) {
			out[n.ID] = "node " + n.Name
		}
	}
	proxies, proxiesErr := api.ListProxies(ctx)
	for i := range proxies {
		if p := &proxies[i]; p.State == "ready" {
			out[p.ID] = "proxy " + p.Name
		}
	}
	return out, errors.Join(nodesErr, proxiesErr)
}

// checkVersion checks that the daemon responds and has a version. It works with every release.
func checkVersion(ctx context.Context, dataDir, version string) error {
	api := localAPI(dataDir)
	defer api.Close()
	st, err := api.GetStatus(ctx)
	if own, err := localAgent(dataDir).status(ctx); err == nil && own.Host.Version != "" { // on a standby, the API reports the leader's version
		st.Version = own.Host.Version
	}
	switch {
	case err != nil:
		return fmt.Errorf("the daemon does not respond: %w", err)
	case st.Version != version:
		return fmt.Errorf("the daemon runs version %s: its service starts another binary", st.Version)
	}
	return nil
}

// checkHealth checks that the daemon has the version, is connected, and has everything in the baseline.
func checkHealth(ctx context.Context, dataDir, version string, before baseline) error {
	if err := checkVersion(ctx, dataDir, version); err != nil {
		return err
	}
	st, err := localAgent(dataDir).status(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("the daemon does not respond: %w", err)
	case st.Unready != "":
		return errors.New(st.Unready)
	}
	for _, id := range before.vms {
		if state := st.VMs[id]; state == "" || state == types.VMCrashed {
			return fmt.Errorf("VM %s is no longer running", id)
		}
	}
	api := localAPI(dataDir)
	defer api.Close()
	if err := before.checkMembers(ctx, api); err != nil {
		return err
	}
	return before.checkSandboxes(ctx, api.WithProject(types.AllProjects))
}

func (b baseline) checkMembers(ctx context.Context, api *client.Client) error {
	if len(b.members) == 0 {
		return nil
	}
	ready, err := readyMembers(ctx, api)
	if err != nil {
		return fmt.Errorf("list the members: %w", err)
	}
	for id, name := range b.members {
		if ready[id] == "" {
			return fmt.Errorf("%s has not reconnected", name)
		}
	}
	return nil
}

// awaitMembers gives the members time to reconnect after a rollback, so that the next plan includes them.
func (b baseline) awaitMembers(ctx context.Context, dataDir string) {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	api := localAPI(dataDir)
	defer api.Close()
	for b.checkMembers(ctx, api) != nil {
		if !retry.Wait(ctx, pollInterval) {
			return
		}
	}
}

// endsOnPurpose reports whether an event explains why a sandbox has left a host.
func endsOnPurpose(e client.Event) bool {
	return slices.Contains([]string{"killed", "timed_out", "moved", "departed", "forgotten"}, e.Type)
}

// checkSandboxes accepts a sandbox that was killed or moved in the meantime.
func (b baseline) checkSandboxes(ctx context.Context, api *client.Client) error {
	if len(b.sandboxes) == 0 {
		return nil
	}
	states := make(map[string]types.SandboxState)
	for s, err := range api.AllSandboxes(ctx, client.ListSandboxesOptions{Limit: 1000}) {
		if err != nil {
			return fmt.Errorf("list the sandboxes: %w", err)
		}
		states[s.ID] = types.SandboxState(s.State)
	}
	for _, id := range b.sandboxes {
		state := states[id]
		if state == types.StateLost || state == types.StateFailed {
			return fmt.Errorf("sandbox %s is in the state %s", id, state)
		}
		if state != "" {
			continue
		}
		events, err := api.ListEvents(ctx, client.ListEventsOptions{SandboxID: id, Since: b.at})
		if err != nil {
			return fmt.Errorf("list the events of sandbox %s: %w", id, err)
		}
		if !slices.ContainsFunc(events, endsOnPurpose) {
			return fmt.Errorf("sandbox %s is missing", id)
		}
	}
	return nil
}
