package client

import (
	"context"
	"net/url"
	"time"
)

// Status summarizes the cluster.
type Status struct {
	Version   string    `json:"version"`
	StartedAt time.Time `json:"started_at"`
	Ready     bool      `json:"ready"`
	APIURL    string    `json:"api_url"`
	ProxyURL  string    `json:"proxy_url"`
	// Domain is set if sandboxes have host names, PORT-ID.DOMAIN. It may include a port.
	Domain string `json:"domain,omitempty"`
	// Project is set if the counts cover one project. The response then omits the nodes.
	Project string `json:"project,omitempty"`
	// MachinesAlone is set if the caller cannot see into projects. Sandboxes and Templates are then empty.
	MachinesAlone bool `json:"machines_alone,omitempty"`

	Nodes     map[string]int `json:"nodes"`
	Sandboxes map[string]int `json:"sandboxes"`
	// SandboxesHere counts the sandboxes of the requested project, if Sandboxes counts those of all projects.
	SandboxesHere map[string]int `json:"sandboxes_here,omitzero"`
	// Frozen counts the running sandboxes whose node has frozen them for lack of disk space or memory.
	Frozen int `json:"frozen,omitempty"`

	Templates int       `json:"templates"`
	Capacity  Resources `json:"capacity"`
	Allocated Resources `json:"allocated"`
	// Room is set with Capacity, by servers from 0.5 on. Waiting is set while creates wait for room.
	Room    *Room           `json:"room,omitempty"`
	Waiting *WaitingCreates `json:"waiting,omitempty"`
	// Behind is always empty, because a server refuses hosts before 0.6.
	Behind []string `json:"behind,omitempty"`
	// Outdated is set while something depends on an older gVisor version.
	Outdated *Outdated `json:"outdated,omitempty"`
	// OldTemplates are the templates that a forced [Client.InstallTemplate] moves to a newer Debian release.
	OldTemplates []string `json:"old_templates,omitempty"`
	// OldAgents counts the templates in which a tagged build has [TemplateBuild.AgentOutdated].
	OldAgents int `json:"old_agents,omitempty"`
	// Backup is set for cluster administrators. RestorePending is true for them from a restore until [Client.FinishRestore].
	Backup         *BackupStatus `json:"backup,omitempty"`
	RestorePending bool          `json:"restore_pending,omitempty"`
	// UpgradePending is true for them while the cluster retains the formats of the previous release. 0.7 has no newer ones.
	UpgradePending bool `json:"upgrade_pending,omitempty"`
	// ImageFormat, also only for them, is the format of new images: 2.
	ImageFormat int64 `json:"image_format,omitempty"`
	// Member is set on a host that has joined a cluster. All other fields then describe only that host.
	Member *Membership `json:"member,omitempty"`
}

// Membership describes the membership of a host that has joined a cluster.
type Membership struct {
	Role      string `json:"role"`
	ID        string `json:"id"`
	Name      string `json:"name"`
	ClusterID string `json:"cluster_id"`
	// Servers are HOST:PORT addresses. Connected reports whether the host is connected to one of them.
	Servers   []string `json:"servers"`
	Connected bool     `json:"connected"`
	// Refused explains why the servers reject the host, and how to fix it.
	Refused string `json:"refused,omitempty"`
	// CertificateExpiresAt is the expiry of the host's certificate.
	CertificateExpiresAt time.Time `json:"certificate_expires_at"`
}

// Event is an entry of the cluster's event history.
type Event struct {
	ID        int64             `json:"id"`
	Time      time.Time         `json:"time"`
	Type      string            `json:"type"`
	NodeID    string            `json:"node_id,omitempty"`
	SandboxID string            `json:"sandbox_id,omitempty"`
	Project   string            `json:"project,omitempty"`
	Message   string            `json:"message"`
	Fields    map[string]string `json:"fields,omitempty"`
	// Metadata is the sandbox's, if the event is about one.
	Metadata map[string]string `json:"metadata,omitempty"`
}

// GetStatus returns a summary of the cluster.
func (c *Client) GetStatus(ctx context.Context) (Status, error) {
	return get[Status](ctx, c, "/v1/status")
}

// ListEventsOptions selects events. The zero value selects the newest. With After or Since, it selects the oldest that follow, so a caller can
// continue from the last ID.
type ListEventsOptions struct {
	SandboxID string
	Type      string
	Since     time.Time
	// After selects the events that follow this ID.
	After int64
	// Limit is 1 to 1000; 0 means 100.
	Limit int
}

// ListEvents returns events in order of ID.
func (c *Client) ListEvents(ctx context.Context, l ListEventsOptions) ([]Event, error) {
	q := url.Values{
		"sandbox": {l.SandboxID}, "type": {l.Type}, "since": {formatTime(l.Since)}, "after": {formatInt(l.After)},
		"limit": {formatInt(int64(l.Limit))},
	}
	return get[[]Event](ctx, c, withQuery("/v1/events", q))
}

// GetOpenAPI returns the server's GetOpenAPI document.
func (c *Client) GetOpenAPI(ctx context.Context) (map[string]any, error) {
	return get[map[string]any](ctx, c, "/v1/openapi.json")
}
