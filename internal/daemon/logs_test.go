package daemon

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

// TestMemberServesLogToServersOnly uses a daemon whose log is not stored, as on a terminal.
func TestMemberServesLogToServersOnly(t *testing.T) {
	var terminal strings.Builder
	p, err := newProcess(config.Default(), Options{LogTo: &terminal})
	if err != nil {
		t.Fatal(err)
	}
	d := p.newRoles()
	d.log.InfoContext(t.Context(), "hello", slog.String("password", "hunter2"))
	if !strings.Contains(terminal.String(), "hello") {
		t.Errorf("the terminal got %q", terminal.String())
	}
	for _, own := range []types.Role{types.RoleNode, types.RoleProxy} {
		for _, caller := range []types.Role{types.RoleServer, types.RoleNode, types.RoleProxy} {
			w := httptest.NewRecorder()
			ctx := link.WithMember(t.Context(), types.Member{Role: caller})
			d.memberHandlers(own).Artifact.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, daemonlog.Path+"?lines=0", nil))
			if got := w.Body.String(); strings.Contains(got, "hello") != (caller == types.RoleServer) || strings.Contains(got, "hunter2") {
				t.Errorf("%s requests the log of a %s: %d, %q", caller, own, w.Code, got)
			}
		}
	}
}
