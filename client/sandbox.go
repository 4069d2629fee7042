package client

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Sandbox is a running, paused or recently deleted sandbox.
type Sandbox struct {
	ID            string            `json:"id"`
	NodeID        string            `json:"node_id"`
	TemplateID    string            `json:"template_id"`
	Template      string            `json:"template"`
	Project       string            `json:"project,omitempty"`
	State         string            `json:"state"`
	Reason        string            `json:"reason,omitempty"`
	Generation    int64             `json:"generation"`
	Resources     Resources         `json:"resources"`
	Metadata      map[string]string `json:"metadata,omitempty"`
	StartedAt     time.Time         `json:"started_at"`
	EndAt         time.Time         `json:"end_at,omitzero"`
	EndedAt       time.Time         `json:"ended_at,omitzero"`
	Secure        bool              `json:"secure"`
	AllowInternet bool              `json:"allow_internet"`
	// Egress are the outbound rules. If they deny 0.0.0.0/0, AllowInternet is false.
	Egress EgressRules `json:"egress,omitzero"`
	// AutoPause pauses the sandbox at its timeout instead of killing it. AutoPauseKind is "memory" or "files".
	AutoPause     bool   `json:"auto_pause,omitempty"`
	AutoPauseKind string `json:"auto_pause_kind,omitempty"`
	// AutoResume resumes the paused sandbox when a request arrives. IdleTimeout extends EndAt with each use.
	AutoResume  bool `json:"auto_resume,omitempty"`
	IdleTimeout bool `json:"idle_timeout,omitempty"`
	// PausedAt, PausedKind ("memory" or "files") and PausedBytes (on disk) are set while the sandbox is paused.
	PausedAt    time.Time `json:"paused_at,omitzero"`
	PausedKind  string    `json:"paused_kind,omitempty"`
	PausedBytes int64     `json:"paused_bytes,omitempty"`
	// RecoveryPointAt is the time of the saved state to which the sandbox can return if its guest is lost. A paused one has none.
	RecoveryPointAt time.Time `json:"recovery_point_at,omitzero"`
	// RecoveredAt is when it last returned to a recovery point, and RecoveredFrom is the time of that point.
	RecoveredAt   time.Time `json:"recovered_at,omitzero"`
	RecoveredFrom time.Time `json:"recovered_from,omitzero"`
	// Cause is why the sandbox does not execute, such as "request", "shutdown" or "crash". Later versions may add values.
	Cause string `json:"cause,omitempty"`
	// Frozen means that a running sandbox does not execute, and that its timeout is suspended, until its node has enough disk space or memory.
	Frozen bool `json:"frozen,omitempty"`
	// Interrupted means that the server will run the sandbox again without a request.
	Interrupted bool `json:"interrupted,omitempty"`
	// Recoverable means that it is lost or has failed, and has a recovery point.
	Recoverable bool `json:"recoverable,omitempty"`
	// Damaged means that its checkpoint has failed a verification. See ResumeSandboxRequest.AllowDamaged.
	Damaged bool `json:"damaged,omitempty"`
	// Loss is the latest loss of its processes.
	Loss SandboxLoss `json:"loss,omitzero"`
	// Volumes are mounted for the sandbox's lifetime.
	Volumes []VolumeMount `json:"volumes,omitempty"`
	// NetworkAddress is the sandbox's permanent address in its private network.
	NetworkAddress string `json:"network_address,omitempty"`
	// Engine is "qemu" or "container", or empty for gVisor.
	Engine string `json:"engine,omitempty"`
	// Isolation is the boundary between the sandbox and its host: "gvisor", "vm", "container", or IsolationEmulatedVM. Older servers omit it.
	Isolation string `json:"isolation,omitempty"`
	// AccessToken authenticates requests to the guest agent. Lists omit it.
	AccessToken string `json:"access_token,omitempty"`
	// DeleteAt is when its project's retention rule deletes it, unless it is resumed first. It is zero if no rule applies.
	DeleteAt time.Time `json:"delete_at,omitzero"`
}

// SandboxLoss records that a sandbox has lost its processes without a request, because only its files could be saved.
type SandboxLoss struct {
	At time.Time `json:"at"`
	// Cause is that of the pause, and Message explains it.
	Cause   string `json:"cause"`
	Message string `json:"message"`
}

// IsolationEmulatedVM is the isolation of a sandbox in a VM without KVM. Emulation is slow, and is no security boundary.
const IsolationEmulatedVM = "emulated-vm"

// CreateSandboxRequest is the body of POST /v1/sandboxes.
type CreateSandboxRequest struct {
	Template string            `json:"template,omitempty"` // default "base"
	Metadata map[string]string `json:"metadata,omitempty"`
	Env      map[string]string `json:"env,omitempty"`
	// TimeoutSeconds is the sandbox's timeout. 0 means 300, and -1 means no timeout.
	TimeoutSeconds int64 `json:"timeout_seconds,omitempty"`
	// Resources override the template's. A field that is 0 keeps the template's value.
	Resources     Resources `json:"resources,omitzero"`
	AllowInternet *bool     `json:"allow_internet,omitempty"` // default: true, or the rules of a snapshot
	// Egress are the outbound rules. With rules, AllowInternet false is the same as denying 0.0.0.0/0.
	Egress EgressRules `json:"egress,omitzero"`
	// IdentityTokens has the audience of each token that injected headers can use, by name.
	IdentityTokens map[string]string `json:"identity_tokens,omitempty"`
	// AutoPause pauses the sandbox at its timeout instead of killing it. AutoPauseKind is "memory" (the default) or "files".
	AutoPause     bool   `json:"auto_pause,omitempty"`
	AutoPauseKind string `json:"auto_pause_kind,omitempty"`
	// AutoResume resumes the paused sandbox when a request arrives. IdleTimeout measures the timeout from the last use.
	AutoResume  bool `json:"auto_resume,omitempty"`
	IdleTimeout bool `json:"idle_timeout,omitempty"`
	// Volumes has at most 16 entries.
	Volumes []VolumeMount `json:"volumes,omitempty"`
}

// SetTimeoutRequest is the body of POST /v1/sandboxes/{id}/timeout.
type SetTimeoutRequest struct {
	// TimeoutSeconds counts from now. 0 expires the sandbox immediately, and -1 means no timeout.
	TimeoutSeconds int64 `json:"timeout_seconds"`
	// ExtendOnly never shortens the remaining time.
	ExtendOnly bool `json:"extend_only,omitempty"`
}

// LogEntry is a line of a sandbox's or a build's log.
type LogEntry struct {
	Time    time.Time         `json:"time"`
	Level   string            `json:"level"`
	Logger  string            `json:"logger,omitempty"`
	Message string            `json:"message"`
	Fields  map[string]string `json:"fields,omitempty"`
}

// Metric is one sample of a sandbox's resource usage.
type Metric struct {
	Time     time.Time `json:"time"`
	CPUCount int64     `json:"cpu_count"`
	// CPUUsedPercent is relative to one CPU: 200 means two busy CPUs.
	CPUUsedPercent   float64 `json:"cpu_used_percent"`
	MemoryUsedBytes  int64   `json:"memory_used_bytes"`
	MemoryTotalBytes int64   `json:"memory_total_bytes"`
	MemoryCacheBytes int64   `json:"memory_cache_bytes"`
	DiskUsedBytes    int64   `json:"disk_used_bytes"`
	DiskTotalBytes   int64   `json:"disk_total_bytes"`
	// CPUWaitedSeconds is the total time that the sandbox has waited behind others for a CPU. The count can restart when the sandbox
	// resumes or moves, or its node restarts. It is 0 for VMs, and on nodes before 0.6.
	CPUWaitedSeconds float64 `json:"cpu_waited_seconds,omitempty"`
}

// ListSandboxesOptions selects sandboxes. The zero value selects all.
type ListSandboxesOptions struct {
	States   []string
	Metadata map[string]string
	// Template is a name or an ID.
	Template string
	// Search is a list of words, each of which must occur in the ID, the template name or the metadata. Node is a node's name or ID.
	Search, Node string
	// Limit is the page size, 1 to 1000; 0 means 100.
	Limit int
	// Next is the page token. It is empty for the first page.
	Next string
}

// ListSandboxes returns a page of sandboxes, newest first, and the token of the next page. The token is empty on the last page.
func (c *Client) ListSandboxes(ctx context.Context, l ListSandboxesOptions) ([]Sandbox, string, error) {
	out, header, err := c.sandboxes(ctx, l)
	return out, header.Get(NextTokenHeader), err
}

// CountSandboxes returns the number of matching sandboxes.
func (c *Client) CountSandboxes(ctx context.Context, l ListSandboxesOptions) (int, error) {
	l.Limit, l.Next = 1, ""
	_, header, err := c.sandboxes(ctx, l)
	if err != nil {
		return 0, err
	}
	n, err := strconv.Atoi(header.Get(TotalHeader))
	if err != nil {
		return 0, errors.New("the server is too old to count sandboxes")
	}
	return n, nil
}

func (l *ListSandboxesOptions) query() url.Values {
	q := url.Values{
		"state": {strings.Join(l.States, ",")}, "template": {l.Template}, "search": {l.Search}, "node": {l.Node}, "limit": {formatInt(int64(l.Limit))}, "next": {l.Next},
	}
	for k, v := range l.Metadata {
		q.Add("metadata", k+"="+v)
	}
	slices.Sort(q["metadata"])
	return q
}

func (c *Client) sandboxes(ctx context.Context, l ListSandboxesOptions) ([]Sandbox, http.Header, error) {
	var out []Sandbox
	header, err := c.call(ctx, http.MethodGet, withQuery("/v1/sandboxes", l.query()), nil, &out)
	return out, header, err
}

// AllSandboxes iterates over the matching sandboxes of all pages. The iteration stops after an error.
func (c *Client) AllSandboxes(ctx context.Context, l ListSandboxesOptions) iter.Seq2[Sandbox, error] {
	return pages(func(next string) ([]Sandbox, string, error) {
		l.Next = next
		return c.ListSandboxes(ctx, l)
	})
}

// CreateSandbox creates a sandbox. It returns the running sandbox with its access token.
func (c *Client) CreateSandbox(ctx context.Context, in CreateSandboxRequest) (Sandbox, error) {
	var out Sandbox
	if !reflect.ValueOf(in.Egress).IsZero() || len(in.Volumes) > 0 {
		err := c.callRestricting(ctx, http.MethodPost, "/v1/sandboxes", in, &out)
		return out, err
	}
	_, err := c.call(ctx, http.MethodPost, "/v1/sandboxes", in, &out)
	return out, err
}

// UpdateSandboxRequest is the body of PATCH /v1/sandboxes/{id}.
type UpdateSandboxRequest struct {
	// Metadata has the keys to set. An empty value removes its key.
	Metadata map[string]string `json:"metadata"`
}

// UpdateSandbox changes a running sandbox's metadata.
func (c *Client) UpdateSandbox(ctx context.Context, id string, in UpdateSandboxRequest) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPatch, "/v1/sandboxes/"+url.PathEscape(id), in, &out)
	return out, err
}

// RotateSandboxTokens invalidates all access and traffic tokens of a sandbox, and returns the sandbox with a new access token.
func (c *Client) RotateSandboxTokens(ctx context.Context, id string) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, "/v1/sandboxes/"+url.PathEscape(id)+"/rotate-token", nil, &out)
	return out, err
}

// GetSandbox returns a sandbox with its access token.
func (c *Client) GetSandbox(ctx context.Context, id string) (Sandbox, error) {
	return get[Sandbox](ctx, c, "/v1/sandboxes/"+url.PathEscape(id))
}

// KillSandbox stops and deletes a sandbox.
func (c *Client) KillSandbox(ctx context.Context, id string) error {
	_, err := c.call(ctx, http.MethodDelete, "/v1/sandboxes/"+url.PathEscape(id), nil, nil)
	return err
}

// SetSandboxTimeout changes when a sandbox expires.
func (c *Client) SetSandboxTimeout(ctx context.Context, id string, in SetTimeoutRequest) (Sandbox, error) {
	var out Sandbox
	_, err := c.call(ctx, http.MethodPost, "/v1/sandboxes/"+url.PathEscape(id)+"/timeout", in, &out)
	return out, err
}

// GetSandboxLogs returns up to limit log entries of a sandbox from start, oldest first. A limit of 0 means 1000.
func (c *Client) GetSandboxLogs(ctx context.Context, id string, start time.Time, limit int) ([]LogEntry, error) {
	q := url.Values{"start": {formatTime(start)}, "limit": {formatInt(int64(limit))}}
	return get[[]LogEntry](ctx, c, withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/logs", q))
}

// GetSandboxMetrics returns a sandbox's samples, oldest first. A zero time leaves that side of the range open.
func (c *Client) GetSandboxMetrics(ctx context.Context, id string, start, end time.Time) ([]Metric, error) {
	q := url.Values{"start": {formatTime(start)}, "end": {formatTime(end)}}
	return get[[]Metric](ctx, c, withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/metrics", q))
}
