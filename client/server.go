package client

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// Server is one of a cluster's servers.
type Server struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Version string `json:"version"`
	// Address is the HOST:PORT of its cluster port. It is empty on a single server that no host has joined.
	Address string `json:"address,omitempty"`
	// NodeID is the node on the same host, if there is one.
	NodeID string `json:"node_id,omitempty"`
	// Role is "leader", "standby" or "learner". A learner serves clients, but it does not vote and cannot become the leader.
	Role string `json:"role"`
	// State is "ready", "syncing" (it lacks events, audit lines or disk images), "unreachable" or, without a leader, "unknown".
	State string `json:"state"`
	// Lag counts the entries of the replication log that it has not applied.
	Lag int64 `json:"lag"`
	// MissingImages counts the disk images that it has not copied yet.
	MissingImages int `json:"missing_images"`
	// LastSeenAt is the time of its last heartbeat to the current leader.
	LastSeenAt time.Time `json:"last_seen_at,omitzero"`
}

// ServerList describes the servers of a cluster.
type ServerList struct {
	// Servers are sorted by name.
	Servers []Server `json:"servers"`
	// Term identifies the current leader's period of office. It changes with every election.
	Term string `json:"term"`
	// FaultTolerance is how many more servers can fail before the cluster loses its quorum.
	FaultTolerance int `json:"fault_tolerance"`
	// Warnings describe what an administrator should correct.
	Warnings []string `json:"warnings,omitempty"`
}

// Leader returns the leader, or false if the cluster has none.
func (l ServerList) Leader() (Server, bool) {
	for _, s := range l.Servers {
		if s.Role == "leader" {
			return s, true
		}
	}
	return Server{}, false
}

// StepDownRequest selects the next leader.
type StepDownRequest struct {
	// To is the ID or name of a ready standby. If it is empty, the leader chooses one.
	To string `json:"to,omitempty"`
}

// ListServers returns the servers.
func (c *Client) ListServers(ctx context.Context) (ServerList, error) {
	return get[ServerList](ctx, c, "/v1/servers")
}

// RemoveServer removes a server that is not the leader, and the node on its host. With force, it abandons that node's sandboxes, volumes
// and VMs.
func (c *Client) RemoveServer(ctx context.Context, idOrName string, force bool) error {
	path := "/v1/servers/" + url.PathEscape(idOrName)
	if force {
		path += "?force=true"
	}
	_, err := c.call(ctx, http.MethodDelete, path, nil, nil)
	return err
}

// StepDown makes the leader finish its requests and hand over to a standby. It returns that standby without waiting for the handover, which
// is complete when [ServerList.Term] has changed.
func (c *Client) StepDown(ctx context.Context, req StepDownRequest) (Server, error) {
	var next Server
	_, err := c.call(ctx, http.MethodPost, "/v1/servers/step-down", req, &next)
	return next, err
}
