package e2b

import (
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// recordWire is E2B's record of a sandbox. RetentionExpired refers to its metrics and logs, which end with it.
type recordWire struct {
	SandboxID              string     `json:"sandboxID"`
	TemplateID             string     `json:"templateID"`
	Alias                  string     `json:"alias,omitempty"`
	StartedAt              time.Time  `json:"startedAt"`
	StoppedAt              *time.Time `json:"stoppedAt"`
	Domain                 *string    `json:"domain"`
	CPUCount               int64      `json:"cpuCount"`
	MemoryMB               int64      `json:"memoryMB"`
	DiskSizeMB             int64      `json:"diskSizeMB"`
	RetentionExpired       bool       `json:"retentionExpired"`
	EventsRetentionExpired bool       `json:"eventsRetentionExpired"`
}

func (h *sandboxHandler) record(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	found, err := h.sandboxes.Record(r.Context(), id)
	if err != nil {
		return err
	}
	out := recordWire{
		SandboxID: string(id), TemplateID: string(found.TemplateID), Alias: found.TemplateName, StartedAt: stamp(found.StartedAt), Domain: h.domain,
		CPUCount: cpus(found.Resources.MilliCPU), MemoryMB: found.Resources.MemoryBytes / mib, DiskSizeMB: found.Resources.DiskBytes / mib, RetentionExpired: found.Deleted,
	}
	if found.End != "" {
		out.StoppedAt = new(stamp(found.EndedAt))
	}
	return httpio.JSON(w, http.StatusOK, out)
}
