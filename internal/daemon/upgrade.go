package daemon

import (
	"context"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/server/servers"
)

// StopTimeout returns how long a daemon may take to stop before it is killed.
func StopTimeout(cfg *config.Config) time.Duration {
	return cfg.ProxyDrainDelay + cfg.ShutdownGrace + 20*time.Second
}

// upgrades connects a daemon to package upgrade.
type upgrades struct{ *roles }

func (d upgrades) newAgent() *upgrade.Agent {
	return upgrade.NewAgent(upgrade.AgentConfig{
		DataDir: d.cfg.DataDir, Version: d.Version, StopTimeout: StopTimeout(d.cfg), Describe: d.describe,
		Detached: isDetached(), Reloads: func(ctx context.Context) bool { return d.reloadObstacle(ctx) == "" },
	})
}

// relay returns the relay of a control plane, which reaches the agents of all hosts.
func (d upgrades) relay(s *serverRole) upgrade.Relay {
	agent := d.newAgent()
	return upgrade.Relay{Hosts: s.upgradeHosts, Finish: s.Nodes.FinishUpgrade, Audit: s.files.audit.Add, Client: func(h upgrade.Host) *http.Client {
		switch {
		case h.Role != types.RoleServer:
			return s.cluster.hub.BulkClient(types.Member{Role: h.Role, ID: h.ID})
		case h.Leader:
			return &http.Client{Transport: directTransport{handler: agent}}
		}
		return d.group.elector.Client(h.Address)
	}}
}

// withAgent adds the upgrade agent to a member's artifact handler. Other nodes can reach that handler too, but only servers may upgrade.
func (d upgrades) withAgent(artifacts http.Handler) http.Handler {
	agent := fromMember(d.newAgent(), types.RoleServer)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == upgrade.Path {
			agent.ServeHTTP(w, r)
		} else {
			artifacts.ServeHTTP(w, r)
		}
	})
}

// describe adds the daemon's readiness, open commands and VMs to a status.
func (d upgrades) describe(st *upgrade.Status) {
	switch {
	case d.group != nil && d.group.elector.Leaderless() > 0:
		st.Unready = "the servers have no leader"
	case d.member != nil && !d.member.link.Connected():
		st.Unready = "it has not reconnected to the server"
	case d.node != nil && !d.node.uplink.reported():
		st.Unready = "the server has not accepted its report"
	case !d.isReady():
		st.Unready = "the daemon is not ready"
	}
	st.Host.Commands = new(d.openCommands())
	if d.node == nil || d.node.vms == nil {
		return
	}
	vms, _ := d.node.vms.List()
	st.VMs = make(map[string]types.VMState, len(vms))
	for i := range vms {
		st.VMs[string(vms[i].ID)] = vms[i].Status.State
	}
}

// upgradeHosts returns the servers and the members, with the versions that they last reported.
func (s *serverRole) upgradeHosts(ctx context.Context) ([]upgrade.Host, error) {
	members, err := s.Membership.ListMembers(ctx)
	if err != nil {
		return nil, err
	}
	proxies, err := s.Routing.ListProxies(ctx)
	if err != nil {
		return nil, err
	}
	versions := make(map[string]string)
	for i := range proxies {
		versions[proxies[i].ID] = proxies[i].Version
	}
	nodes := s.Cluster.Nodes.List(time.Now())
	for i := range nodes {
		versions[string(nodes[i].ID)] = nodes[i].Version
	}
	all, err := s.Servers.List(ctx)
	if err != nil {
		return nil, err
	}
	var hosts []upgrade.Host
	for i := range all.Servers {
		one := &all.Servers[i]
		h := upgrade.Host{ID: one.ID, Name: one.Name, Role: types.RoleServer, Version: one.Version, Leader: one.Role == servers.RoleLeader, Address: one.Address}
		// At the start of a term, a standby has had no time to send a heartbeat.
		settled := !one.LastSeenAt.IsZero() || time.Since(s.Cluster.Started) > servers.InheritAfter
		h.Learner, h.Unreachable = one.Role == servers.RoleLearner, settled && one.State == servers.StateUnreachable
		if s.host.group != nil {
			h.Node = string(one.Node)
		}
		hosts = append(hosts, h)
	}
	for i := range members {
		m := &members[i]
		hosts = append(hosts, upgrade.Host{ID: m.ID, Name: m.Name, Role: m.Role, Version: versions[m.ID]})
	}
	return hosts, nil
}
