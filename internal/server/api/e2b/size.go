package e2b

import (
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// parseSize converts two fields of a request. The result has zero for one that is omitted.
func parseSize(cpuField string, cpu *int64, memoryField string, memory *int64) (r types.Resources, err error) {
	if cpu != nil {
		if *cpu < minTemplateCPU || *cpu > cluster.MaxCPUs {
			return r, errdefs.Invalidf("%s %d: must be a whole number of cores, at least %d and at most %d", cpuField, *cpu, minTemplateCPU, cluster.MaxCPUs)
		}
		r.MilliCPU = *cpu * 1000
	}
	if memory != nil {
		if *memory < minTemplateMemory || *memory > maxTemplateSize || *memory%2 != 0 {
			return r, errdefs.Invalidf("%s %d: must be an even number, at least %d and at most %d", memoryField, *memory, minTemplateMemory, maxTemplateSize)
		}
		r.MemoryBytes = *memory * mib
	}
	return r, nil
}

// resizePaused gives a paused sandbox the size with which the request resumes it. As in E2B, a running one keeps its size.
func (h *sandboxHandler) resizePaused(r *http.Request, id types.SandboxID, body *connectBody, timeout time.Duration) error {
	want, err := parseSize("cpuCount", body.CPUCount, "memoryMB", body.MemoryMB)
	if err != nil || want == (types.Resources{}) {
		return err
	}
	box, err := h.sandboxes.Get(r.Context(), id)
	if err != nil || box.State != types.StatePaused || cluster.OrElse(want, box.Resources) == box.Resources {
		return err
	}
	if box.PausedKind != types.CheckpointFiles && kind(body.Memory) != types.CheckpointFiles {
		return errdefs.Unsupportedf("cpuCount and memoryMB cannot change while a sandbox's memory is restored: " +
			"omit them, or reboot the sandbox (action \"reboot\" in the SDKs, memory false in the API)")
	}
	if n, ok := h.cluster.Nodes.Record(box.NodeID); ok && !want.Fits(n.Capacity) { // the SDKs would retry the node's 503
		return errdefs.Invalidf("the sandbox's node is not large enough: it admits at most %d CPUs and %d MiB", n.Capacity.MilliCPU/1000, n.Capacity.MemoryBytes/mib)
	}
	// The resize discards the memory, so the resume must not fail on its arguments afterwards.
	if err := h.cluster.Limits.CheckTimeout(timeout, time.Second); err != nil {
		return err
	}
	if err := httpio.CallerOf(r).Rights.Require("change", "sandboxes"); err != nil {
		return err
	}
	_, err = h.sandboxes.Resize(r.Context(), id, want)
	return err
}
