package daemon

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// serveForecast reports what a shutdown of the host would lose.
func (rs *roles) serveForecast(w http.ResponseWriter, r *http.Request) {
	f := rs.node.agent.PredictShutdown()
	out := client.Shutdown{Sandboxes: f.Sandboxes, VMs: rs.runningVMs(), FilesOnly: f.FilesOnly, Unsaved: f.Unsaved}
	problem := func(detail, remedy string) {
		out.Problems = append(out.Problems, client.HostProblem{Check: "shutdown", Detail: detail, Remedy: remedy})
	}
	if detail, remedy := rs.unwatched(r.Context()); detail != "" {
		problem(detail, remedy)
	}
	if unit := systemd.Of(r.Context(), os.Getpid()); unit != "" && !strings.Contains(unit.Property(r.Context(), "After"), "remote-fs.target") {
		problem("a shutdown can stop network storage before its sandboxes are saved",
			"add After=remote-fs.target cloister-nfs.service with `systemctl edit "+string(unit)+"`")
	}
	if f.FilesOnly+f.Unsaved > 0 {
		problem(fmt.Sprintf("a shutdown needs about %s of disk space, and %s are free: %d of %d sandboxes would lose their processes, and %d their files",
			types.FormatBytes(f.Bytes), types.FormatBytes(rs.disk.Free()), f.FilesOnly+f.Unsaved, f.Sandboxes, f.Unsaved), "free disk space, or drain the node before a shutdown")
	}
	if limit := rs.cfg.ShutdownDeadline; limit > 0 && f.Time > limit {
		problem(fmt.Sprintf("the saves can take %s, and shutdown-deadline is %s: sandboxes may lose their processes", f.Time.Round(time.Second), limit),
			"raise shutdown-deadline, or drain the node before a shutdown")
	}
	_ = httpio.JSON(w, http.StatusOK, out) // the client may have disconnected
}

func (rs *roles) runningVMs() (n int) {
	machines, _ := rs.node.vms.List()
	for i := range machines {
		if machines[i].Status.State == types.VMRunning {
			n++
		}
	}
	return n
}

// unwatched returns why a shutdown of the host saves nothing, or "".
func (env *environment) unwatched(ctx context.Context) (detail, remedy string) {
	const loses, byHand = "a reboot loses the running sandboxes, because ", "`cloister down --save` before each reboot"
	switch watch := env.shutdownWatch(ctx); {
	case watch == datadir.WatchActive:
		return "", ""
	case watch == datadir.WatchDisabled:
		return loses + "shutdown-deadline is 0", "raise it, or run " + byHand
	case systemd.Available():
		return loses + "the daemon does not run as a service", "run `cloister up --service`, or " + byHand
	}
	return loses + "the daemon does not run under systemd", "run " + byHand
}
