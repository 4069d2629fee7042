package e2b

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// maxDiskMB is the size of E2B's largest disk.
const maxDiskMB = 1<<24 - 1

type diskBody struct {
	DiskSizeMB   int64 `json:"diskSizeMB" maximum:"16777215"`
	AllowRestart bool  `json:"allowRestart"`
}

type diskWire struct {
	DiskSizeMB int64 `json:"diskSizeMB"`
	Restarted  bool  `json:"restarted"`
}

// growDisk enlarges the disk of a running sandbox, which always needs a restart. The error codes are E2B's.
func (h *sandboxHandler) growDisk(w http.ResponseWriter, r *http.Request) error {
	var body diskBody
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.DiskSizeMB > maxDiskMB {
		return errdefs.WithCode("disk_size_above_limit", errdefs.Invalidf("diskSizeMB %d: must be at most %d", body.DiskSizeMB, maxDiskMB))
	}
	box, err := h.sandboxes.Get(r.Context(), id)
	if err != nil {
		return err
	}
	size := types.Resources{DiskBytes: max(0, body.DiskSizeMB) * mib}
	switch current := box.Resources.DiskBytes / mib; {
	case box.State != types.StateRunning:
		return errdefs.WithCode("sandbox_not_running", errdefs.Conflictf("sandbox %s is %s: only the disk of a running sandbox can grow", id, box.State))
	case body.DiskSizeMB == current:
		return httpio.JSON(w, http.StatusOK, diskWire{DiskSizeMB: current})
	case body.DiskSizeMB < current:
		return errdefs.WithCode("disk_size_not_larger", errdefs.Invalidf("diskSizeMB %d: the disk has %d MiB, and cannot shrink", body.DiskSizeMB, current))
	case !body.AllowRestart:
		return errdefs.WithCode("disk_resize_restart_required",
			errdefs.Conflictf("the disk of sandbox %s grows only with a restart, which ends its processes: set allowRestart", id))
	}
	if n, ok := h.cluster.Nodes.Record(box.NodeID); ok && !size.Fits(n.Capacity) { // the SDKs would retry the node's 503
		return errdefs.WithCode("disk_size_above_limit",
			errdefs.Invalidf("diskSizeMB %d: the sandbox's node admits at most %d MiB", body.DiskSizeMB, n.Capacity.DiskBytes/mib))
	}
	if box, err = h.sandboxes.Resize(r.Context(), id, size); err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, diskWire{DiskSizeMB: box.Resources.DiskBytes / mib, Restarted: true})
}
