package join

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/servers"
)

const (
	approvePath    = "/daemon/approve-server"
	approveTimeout = 30 * time.Second
)

// ApproveServer admits a waiting server through the Unix socket of a server. Errors: ErrNotFound, ErrConflict, ErrUnavailable.
func ApproveServer(ctx context.Context, dataDir, code string) error {
	if !datadir.IsServer(dataDir) {
		return errdefs.Conflictf("%s does not belong to a server: run this command as root on a server", dataDir)
	}
	err := callDaemon(ctx, dataDir, approvePath, code)
	if !errors.Is(err, errdefs.ErrUnavailable) {
		return err
	}
	// A single server restarts when the second one joins. It then knows a waiting host only after that host's next request.
	for end := time.Now().Add(approveTimeout); err != nil && time.Now().Before(end) && retry.Wait(ctx, joinRetryDelay); {
		err = callDaemon(ctx, dataDir, approvePath, code)
	}
	return err
}

// HandleApproval registers the route of ApproveServer. Only root may reach mux.
func HandleApproval(mux *http.ServeMux, all *servers.Manager, record func(audit.Record)) {
	mux.HandleFunc("POST "+approvePath, func(w http.ResponseWriter, r *http.Request) {
		var code, name string
		err := json.NewDecoder(io.LimitReader(r.Body, maxSocketMessage)).Decode(&code)
		if err == nil {
			name, err = all.Approve(r.Context(), code)
		}
		if err == nil {
			record(audit.Record{Time: time.Now(), Key: "local", Role: types.KeyRoot, Operation: "POST " + approvePath, On: name, Status: http.StatusOK})
		}
		writeResponse(w, err)
	})
}
