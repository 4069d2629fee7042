package kube

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
)

// newSecretAPI returns an API that has one empty Secret, as after `helm install`.
func newSecretAPI(t *testing.T) *API {
	t.Helper()
	var mu sync.Mutex
	data := map[string][]byte{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		var patch object
		_ = json.NewDecoder(r.Body).Decode(&patch) // a GET has no body
		maps.Copy(data, patch.Data)
		if err := json.NewEncoder(w).Encode(map[string]any{"data": data}); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(server.Close)
	return &API{url: server.URL, tokenFile: os.DevNull, http: server.Client()}
}

func TestFirstServerCreatesAClusterOnlyIfAllDisksAreEmpty(t *testing.T) {
	for name, tc := range map[string]struct {
		servers int
		// started maps the other pods that have started to whether they have data.
		started map[string]bool
		token   string
		creates bool
	}{
		"one server":               {servers: 1, creates: true},
		"first install":            {servers: 3, started: map[string]bool{"1": false, "2": false}, creates: true},
		"the others are not up":    {servers: 3},
		"the others have data":     {servers: 3, started: map[string]bool{"1": true, "2": true}},
		"one other has data":       {servers: 3, started: map[string]bool{"1": false, "2": true}},
		"the cluster has a leader": {servers: 3, started: map[string]bool{"1": false, "2": false}, token: "a-server-1"},
	} {
		api := newSecretAPI(t)
		// starts reports whether a pod starts its server without waiting.
		starts := func(ordinal string, hasData bool) bool {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			cfg := &config.Config{DataDir: t.TempDir()}
			if hasData {
				if err := os.MkdirAll(datadir.StoreDir(cfg.DataDir), 0o700); err != nil {
					t.Fatal(err)
				}
			}
			c := &Controller{Kubernetes: api, Release: "a", Pod: "a-server-" + ordinal, Servers: tc.servers}
			return c.JoinServer(ctx, cfg, join.Options{Notify: func(string) { cancel() }}) == nil
		}
		for ordinal, hasData := range tc.started {
			if got := starts(ordinal, hasData); got != hasData {
				t.Errorf("%s: server %s starts: %t", name, ordinal, got)
			}
		}
		if tc.token != "" {
			if err := api.setSecret(t.Context(), "a"+serversSecret, tc.token, "token"); err != nil {
				t.Fatal(err)
			}
		}
		if got := starts("0", false); got != tc.creates {
			t.Errorf("%s: creates a cluster: %t", name, got)
		}
	}
}
