package host

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
)

func TestDrainGivesUpOnADeadNode(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"state":"down","drain":{"waiting":["its first report"]}}`)
	}))
	defer api.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := drain(ctx, client.New(api.URL, ""), "node", time.Millisecond); err == nil || !strings.Contains(err.Error(), "is down") {
		t.Errorf("got %v; want an error that says that the node is down", err)
	}
}
