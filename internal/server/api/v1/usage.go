package v1

import (
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

func (h *projectHandler) listUsage(w http.ResponseWriter, r *http.Request) error {
	values, err := httpio.Query(r)
	if err != nil {
		return err
	}
	since, err := httpio.Time(values, "since")
	if err != nil {
		return err
	}
	until, err := httpio.Time(values, "until")
	if err != nil {
		return err
	}
	all, err := h.projects.Usage(r.Context(), types.UsageDay, since, until)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, each(all, usageToWire))
}

func usageToWire(u types.Usage) client.Usage {
	const hour, gibHour = 3600, 3600 * (1 << 30)
	return client.Usage{
		Day: u.Since.Format(time.DateOnly), Project: u.Project.String(), SandboxHours: u.Sandboxes / hour, CPUHours: u.CPU / hour, UsedCPUHours: u.Worked / hour, GPUHours: u.GPU / hour,
		MemoryGiBHours: u.Memory / gibHour, DiskGiBHours: u.Disk / gibHour, Created: u.Made, MostSandboxes: u.Most,
	}
}
