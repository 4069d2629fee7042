package smoke

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// AwaitServers waits until the server with an ID is ready, or all servers if the ID is empty, and until no learner is due to become a
// voter. It returns the last list, also after an error.
func AwaitServers(ctx context.Context, api *client.Client, id string, timeout time.Duration) (client.ServerList, error) {
	for end := time.Now().Add(timeout); ; {
		all, err := RetryBusy(ctx, api.ListServers)
		if err != nil {
			return all, err
		}
		if err = checkServers(all, id); err == nil || time.Now().After(end) || !retry.Wait(ctx, 200*time.Millisecond) {
			return all, err
		}
	}
}

func checkServers(all client.ServerList, id string) error {
	if _, led := all.Leader(); !led {
		return errors.New(strings.Join(all.Warnings, "; "))
	}
	voters, learners := 0, 0
	for _, s := range all.Servers {
		switch {
		case s.State != "ready" && (id == "" || id == s.ID):
			return fmt.Errorf("server %s is %s", s.Name, s.State)
		case s.Role != "learner":
			voters++
		case s.State == "ready":
			learners++
		}
	}
	if learners > voters%2 { // the leader promotes learners whenever that makes the number of voters odd
		return errors.New("the new servers do not vote yet")
	}
	return nil
}

// tryServers returns the servers if the caller can list them, and a finding if there are several.
func tryServers(ctx context.Context, api *client.Client) ([]client.Server, []preflight.Finding) {
	all, err := AwaitServers(ctx, api, "", firstReportTimeout)
	if len(all.Servers) < 2 {
		return all.Servers, nil
	}
	found := passed("servers", fmt.Sprintf("%d servers are ready, and %d can fail", len(all.Servers), all.FaultTolerance))
	if err != nil {
		found = failed("servers", err.Error(), "see `cloister server ls`")
	} else if len(all.Warnings) > 0 {
		found.Level, found.Remedy = preflight.LevelWarn, strings.Join(all.Warnings, "; ")
	}
	return all.Servers, []preflight.Finding{found}
}

// withoutServers drops the proxies that are part of one of several servers. That of a removed server is silent until its lease expires.
func withoutServers(ctx context.Context, api *client.Client, proxies []client.Proxy, servers []client.Server) []client.Proxy {
	members, err := RetryBusy(ctx, api.ListMembers)
	return slices.DeleteFunc(proxies, func(p client.Proxy) bool {
		joined := slices.ContainsFunc(members, func(m client.ClusterMember) bool { return m.ID == p.ID })
		return onServer(servers, p.ID) || err == nil && !joined && p.State == "silent"
	})
}

// onServer reports whether a node or a proxy is part of a server's daemon.
func onServer(servers []client.Server, id string) bool {
	return id != "" && slices.ContainsFunc(servers, func(s client.Server) bool { return s.ID == id || s.NodeID == id })
}
