package service_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/vmm/service"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// TestFilesRejectsNonServers checks that the handler's routes do not conflict and that it rejects other callers.
func TestFilesRejectsNonServers(t *testing.T) {
	h := service.New(nil, nil, nil).Files(func(context.Context) bool { return false })
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/vms/one/console", nil))
	if w.Code != http.StatusForbidden {
		t.Errorf("status %d; want 403", w.Code)
	}
}

// dedicated is the gate of a node that serves only the project evals, under a server that does not know that.
type dedicated struct{}

func (dedicated) CheckProject(p types.Project) error { return types.Dedication{"evals"}.Check(p) }

func (dedicated) CheckServer() error { return errdefs.Unavailablef("upgrade the servers") }

func TestDedicatedNodeRejectsVMsOfOtherProjects(t *testing.T) {
	h := service.New(nil, nil, dedicated{}).Files(func(context.Context) bool { return true })
	definition, err := json.Marshal(types.VMCopy{VM: types.VM{ID: "one", Project: "other"}})
	if err != nil {
		t.Fatal(err)
	}
	for route, want := range map[string]string{
		"POST /vms/one/import": "dedicated", "POST /vms/one/arrive": "dedicated", "PUT /vms/images/sha256:1": "upgrade",
	} {
		method, path, _ := strings.Cut(route, " ")
		w, req := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), method, path, nil)
		req.Header.Set(wire.CopyHeader, string(definition))
		if h.ServeHTTP(w, req); w.Code < 400 || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: status %d: %s", route, w.Code, w.Body)
		}
	}
}
