package v1

import (
	_ "embed"
	"net/http"
	"slices"

	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
)

// openAPI is generated from the routes by TestGeneratedDocs in package api.
//
//go:embed openapi.json
var openAPI []byte

// Audit is the audit log, with the action of each route pattern for filtering. Log is nil if the host has no audit log.
type Audit struct {
	*audit.Log

	Actions map[string]rbac.Action
}

// Routes returns the routes of the API, in the order of the reference.
func Routes(s *server.Server, a Audit) []httpio.Route {
	return slices.Concat(
		statusRoutes(s), sandboxRoutes(s), guestRoutes(s), sandboxAccessRoutes(s), reportRoutes(s), snapshotRoutes(s),
		templateRoutes(s), pullRoutes(s), builtinRoutes(s), buildRoutes(s), volumeRoutes(s), storageClassRoutes(s), networkRoutes(s), secretRoutes(s),
		vmRoutes(s), vmAccessRoutes(s), vmGuestRoutes(s), orphanRoutes(s), imageRoutes(s), workshopRoutes(s),
		eventRoutes(s), webhookRoutes(s),
		projectRoutes(s), keyRoutes(s), userRoutes(s), sessionRoutes(s), accountRoutes(s), auditRoutes(a, s.Projects),
		serverRoutes(s), nodeRoutes(s), proxyRoutes(s), schedulerRoutes(s), memberRoutes(s), certificateRoutes(s), backupRoutes(s),
	)
}

func serveOpenAPI(w http.ResponseWriter, _ *http.Request) error {
	return httpio.Bytes(w, http.StatusOK, "application/json", openAPI)
}
