package client_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

func TestFollowBuildOutlastsAFailover(t *testing.T) {
	var requests atomic.Int32
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if requests.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = io.WriteString(w, `{"state":"ready"}`)
	}))
	defer api.Close()
	for b, err := range client.New(api.URL, "").FollowBuild(t.Context(), "id") {
		if err != nil || b.State != client.BuildReady {
			t.Errorf("got %+v, %v; want a ready build", b, err)
		}
	}
}
