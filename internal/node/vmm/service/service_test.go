package service_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cloister-dev/cloister/internal/node/vmm/service"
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
