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

func TestDrainGivesUp(t *testing.T) {
	for want, node := range map[string]string{
		"is down":         `{"state":"down","drain":{"waiting":["its first report"]}}`,
		"mounts a volume": `{"state":"draining","drain":{"left":1,"stuck":"sandbox x mounts a volume"}}`,
	} {
		t.Run(want, func(t *testing.T) {
			api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				_, _ = io.WriteString(w, node)
			}))
			defer api.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := drain(ctx, client.New(api.URL, ""), "node", time.Millisecond); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v; want an error with %q", err, want)
			}
		})
	}
}
