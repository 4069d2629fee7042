package webhook

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const lifecyclePrefix = "sandbox.lifecycle."

// lifecycle has E2B's name, label and kill reason for each event type that E2B also has.
//
//nolint:gochecknoglobals // a table, never written
var lifecycle = map[string]struct{ name, label, killReason string }{
	"created":      {"created", "create", ""},
	"timeout_set":  {"updated", "update", ""},
	"egress_set":   {"updated", "update", ""},
	"metadata_set": {"updated", "update", ""},
	"paused":       {"paused", "pause", ""},
	"resumed":      {"resumed", "resume", ""},
	"snapshotted":  {"checkpointed", "checkpoint", ""},
	"killed":       {"killed", "kill", "request"},
	"timed_out":    {"killed", "kill", "timeout"},
	"failed":       {"killed", "kill", "failed"},
	"lost":         {"killed", "kill", "lost"},
}

// LifecycleTypes returns the event types for E2B's event names. An empty list means all. Errors: ErrInvalid.
func LifecycleTypes(names []string) ([]string, error) {
	known := LifecycleNames(nil)
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, errdefs.Invalidf("event type %.80q: must be one of %s", name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(lifecycle)), func(kind string) bool {
		return len(names) > 0 && !slices.Contains(names, lifecyclePrefix+lifecycle[kind].name)
	}), nil
}

// LifecycleNames is the inverse of LifecycleTypes.
func LifecycleNames(kinds []string) []string {
	out := []string{}
	for kind, l := range lifecycle {
		if len(kinds) == 0 || slices.Contains(kinds, kind) {
			out = append(out, lifecyclePrefix+l.name)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// LifecycleEvent is an event in the format of E2B's webhooks.
type LifecycleEvent struct {
	ID          string         `json:"id"`
	Version     string         `json:"version"`
	Type        string         `json:"type"`
	Timestamp   time.Time      `json:"timestamp"`
	Category    string         `json:"event_category"`
	Label       string         `json:"event_label"`
	Data        map[string]any `json:"event_data"`
	SandboxID   string         `json:"sandbox_id"`
	ExecutionID string         `json:"sandbox_execution_id"`
	TemplateID  string         `json:"sandbox_template_id"`
	// BuildID is empty, because a sandbox does not record its build.
	BuildID string `json:"sandbox_build_id"`
	TeamID  string `json:"sandbox_team_id"`
}

// Lifecycle converts an event to E2B's format. If the event ends an execution whose start is in the history, it describes that execution.
func (hs *Manager) Lifecycle(ctx context.Context, e cluster.Event) (LifecycleEvent, error) {
	out := lifecyclePayload(e)
	if e.Type != "paused" && lifecycle[e.Type].killReason == "" {
		return out, nil
	}
	previous, err := hs.cfg.History.Query(ctx, cluster.EventQuery{
		Scope: types.ScopeOf(types.InProject(ctx, e.Project)), SandboxID: e.SandboxID, Before: e.ID, Limit: 1,
		Types: []string{"started", "resumed", "paused", "lost"},
	})
	if err != nil || len(previous) == 0 {
		return out, err
	}
	start := previous[0]
	milliCPU, _ := strconv.ParseInt(start.Fields["milli_cpu"], 10, 64) // only the start of an execution has the size
	if memory, _ := strconv.ParseInt(start.Fields["memory_bytes"], 10, 64); memory > 0 {
		out.Data["execution"] = map[string]any{
			"started_at": start.Time.UTC().Truncate(time.Microsecond), "execution_time": max(0, e.Time.Sub(start.Time).Milliseconds()),
			"vcpu_count": (milliCPU + 999) / 1000, "memory_mb": memory >> 20,
		}
	}
	return out, nil
}

// lifecycleName returns E2B's name of an event type. A type that E2B lacks keeps its name.
func lifecycleName(kind string) string { return lifecyclePrefix + cmp.Or(lifecycle[kind].name, kind) }

func lifecycleID(e cluster.Event) string { return issuer.UUID(e.ID, e.Time.UnixNano()) }

func lifecyclePayload(e cluster.Event) LifecycleEvent {
	resumes, _ := strconv.ParseInt(e.Fields["resumes"], 10, 64) // absent before the first
	l, metadata := lifecycle[e.Type], map[string]string{}
	maps.Copy(metadata, e.Metadata)
	data := map[string]any{"sandbox_metadata": metadata}
	if l.killReason != "" {
		data["kill_reason"] = l.killReason
	}
	if at := e.Fields["end_at"]; at != "" {
		data["set_timeout"] = at
	}
	return LifecycleEvent{
		ID: lifecycleID(e), Version: "v2", Type: lifecycleName(e.Type), Timestamp: e.Time.UTC().Truncate(time.Microsecond),
		Category: "lifecycle", Label: l.label, Data: data, SandboxID: string(e.SandboxID), ExecutionID: issuer.ExecutionID(e.SandboxID, resumes),
		TemplateID: e.Fields["template_id"], TeamID: e.Project.String(),
	}
}

// encodeE2B returns the body and the headers of a delivery in E2B's format. E2B's signature is a plain hash, not an HMAC.
func (hs *Manager) encodeE2B(ctx context.Context, h *Hook, e cluster.Event, d *Delivery) ([]byte, http.Header, error) {
	d.attempt = Attempt{ID: issuer.UUID(h.ID, d.ID, d.At.UnixNano()), Event: e.ID, EventID: lifecycleID(e), URL: h.URL}
	body, err := hs.e2bBody(ctx, e)
	sum := sha256.Sum256(append([]byte(h.Secret), body...))
	return body, e2bHeader(h.ID, d.attempt.ID, base64.RawStdEncoding.EncodeToString(sum[:])), err
}

func (hs *Manager) e2bBody(ctx context.Context, e cluster.Event) ([]byte, error) {
	payload, err := hs.Lifecycle(ctx, e)
	if err != nil {
		return nil, err
	}
	return json.Marshal(payload)
}

func e2bHeader(hook, attempt, signature string) http.Header {
	return http.Header{"E2b-Webhook-Id": {hook}, "E2b-Delivery-Id": {attempt}, "E2b-Signature-Version": {"v1"}, "E2b-Signature": {signature}}
}

// E2BChange lists the fields that only webhooks in E2B's format have. A nil field is left unchanged.
type E2BChange struct{ Name, Secret *string }

func (c *E2BChange) apply(h *Hook) error {
	const maxBytes = 1024
	h.E2B, h.Name, h.Secret = true, *cmp.Or(c.Name, &h.Name), *cmp.Or(c.Secret, &h.Secret)
	if h.Name == "" || h.Secret == "" || max(len(h.Name), len(h.Secret)) > maxBytes {
		return errdefs.Invalidf("name and signatureSecret must each have 1 to %d bytes", maxBytes)
	}
	return nil
}
