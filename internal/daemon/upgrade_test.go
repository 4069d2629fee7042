package daemon

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

func TestOnlyServersReachTheUpgradeAgent(t *testing.T) {
	h := upgrades{(&process{settings: &config.Config{DataDir: t.TempDir()}}).newRoles()}.withAgent(http.NotFoundHandler())
	for role, want := range map[types.Role]int{types.RoleServer: http.StatusBadRequest, types.RoleNode: http.StatusForbidden, types.RoleProxy: http.StatusForbidden} {
		for _, method := range []string{http.MethodPut, http.MethodPost} {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequestWithContext(link.WithMember(t.Context(), types.Member{Role: role}), method, upgrade.Path, nil))
			if w.Code != want {
				t.Errorf("%s without parameters from a %s: status %d, want %d", method, role, w.Code, want)
			}
		}
	}
}
