package v1

import (
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/restore"
)

// maxLocation limits the recorded location of a backup, in bytes.
const maxLocation = 4096

// backupHandler serves backups, and the steps that follow a restore.
type backupHandler struct {
	// backups is nil on a node.
	backups server.Backups
	restore *restore.Manager
}

func backupRoutes(s *server.Server) []httpio.Route {
	h := &backupHandler{backups: s.Backups, restore: s.Restore}
	const rootOnly = "Only root on the server can call this, through the Unix socket."
	return httpio.Group("Backup and restore", []httpio.Route{
		{
			Method: "POST", Path: "/v1/backups", Handle: h.create, Permission: rbac.AdminCluster, Flags: httpio.Streams,
			ID: "createBackup", Summary: "Stream an encrypted backup of the server.",
			Description: rootOnly + " An interrupted stream ends without its final chunk.",
			Request:     httpio.JSONBody[client.OpenBackupRequest](), Responses: httpio.Raw("application/octet-stream"), Errors: []int{400, 501},
		},
		{
			Method: "PUT", Path: "/v1/backups/last", Handle: h.record, Permission: rbac.AdminCluster,
			ID: "recordBackup", Summary: "Record that a backup was stored.", Description: rootOnly,
			Request: httpio.JSONBody[client.RecordBackupRequest](), Responses: httpio.NoContent(), Errors: []int{400, 501},
		},
		{
			Method: "GET", Path: "/v1/restore", Handle: h.getRestore, Permission: rbac.AdminCluster,
			ID: "getRestore", Summary: "Compare the records of a restored server with its nodes.",
			Responses: httpio.OK[client.Restore](), Errors: []int{501},
		},
		{
			Method: "POST", Path: "/v1/restore/adopt", Handle: h.adopt, Permission: rbac.AdminCluster,
			ID: "adopt", Summary: "Create the record of a volume, snapshot or paused sandbox that only a node has.",
			Request: httpio.JSONBody[client.AdoptRequest](), Responses: httpio.NoContent(), Errors: []int{400, 404, 409, 501},
		},
		{
			Method: "POST", Path: "/v1/restore/finish", Handle: h.finish, Permission: rbac.AdminCluster,
			ID: "finishRestore", Summary: "Let a restored server delete orphaned data and recover sandboxes again.",
			Request: httpio.JSONBody[client.FinishRestoreRequest]().OrEmpty(), Responses: httpio.NoContent(), Errors: []int{400, 409, 501},
		},
	})
}

// checkRoot denies API keys, because a backup contains the keys of the cluster's CA and of all sandboxes.
func (h *backupHandler) checkRoot(r *http.Request) error {
	if httpio.CallerOf(r).Role != types.KeyRoot {
		return errdefs.Deniedf("a backup contains all secrets of the cluster: run `sudo cloister backup create` on the server")
	}
	if h.backups == nil {
		return errdefs.Unsupportedf("this host is not a server, or the servers have no leader: see `cloister server ls` on a server")
	}
	return nil
}

func (h *backupHandler) create(w http.ResponseWriter, r *http.Request) error {
	if err := h.checkRoot(r); err != nil {
		return err
	}
	var body client.OpenBackupRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	out := &backupWriter{to: w}
	err := h.backups.Write(r.Context(), out, body.Passphrase, server.BackupOptions{Images: body.Images, All: body.All})
	if err != nil && out.started {
		panic(http.ErrAbortHandler)
	}
	return err
}

// backupWriter starts the response with the first write, so that an earlier error can still be returned.
type backupWriter struct {
	to      http.ResponseWriter
	started bool
}

func (b *backupWriter) Write(p []byte) (int, error) {
	if !b.started {
		b.started = true
		b.to.Header().Set("Content-Type", "application/octet-stream")
	}
	return b.to.Write(p)
}

func (h *backupHandler) record(w http.ResponseWriter, r *http.Request) error {
	if err := h.checkRoot(r); err != nil {
		return err
	}
	var body client.RecordBackupRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.Location == "" || len(body.Location) > maxLocation {
		return errdefs.Invalidf("location has %d bytes: must have 1 to %d", len(body.Location), maxLocation)
	}
	h.backups.Record(r.Context(), body.Location, (*server.NodeBackup)(body.Node))
	return httpio.Empty(w)
}

func (h *backupHandler) getRestore(w http.ResponseWriter, r *http.Request) error {
	st, err := h.restore.Status(r.Context())
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, client.Restore{
		Pending: st.Pending, BackupCreatedAt: st.BackupCreatedAt,
		Differences: each(st.Differences, func(d restore.Difference) client.RestoreDifference { return client.RestoreDifference(d) }),
	})
}

func (h *backupHandler) adopt(w http.ResponseWriter, r *http.Request) error {
	var body client.AdoptRequest
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if err := h.restore.Adopt(r.Context(), restore.AdoptRequest(body)); err != nil {
		return err
	}
	return httpio.Empty(w)
}

func (h *backupHandler) finish(w http.ResponseWriter, r *http.Request) error {
	var body client.FinishRestoreRequest
	if _, err := httpio.ReadOptional(w, r, &body); err != nil {
		return err
	}
	if err := h.restore.Finish(r.Context(), body.Force); err != nil {
		return err
	}
	return httpio.Empty(w)
}
