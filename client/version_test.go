package client_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

func TestRestrictionsNeedASupportedServer(t *testing.T) {
	for version, wantPosts := range map[string]int32{"0.2.0": 0, "0.5.1": 0, "0.6.0": 2, "0.10.0": 2, "dev": 2} {
		var checks, posts atomic.Int32
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				posts.Add(1)
			} else if r.URL.Path == "/v1/status" {
				checks.Add(1)
			}
			_, _ = fmt.Fprintf(w, `{"version":%q,"allowed":true}`, version)
		}))
		t.Cleanup(server.Close)
		api := client.New(server.URL, "key")
		_, keyErr := api.CreateKey(t.Context(), client.CreateKeyRequest{Role: "viewer"})
		_, boxErr := api.WithProject("course").CreateSandbox(t.Context(), client.CreateSandboxRequest{Egress: client.EgressRules{Deny: []string{"0.0.0.0/0"}}})
		for _, err := range []error{keyErr, boxErr} {
			if refused := err != nil && strings.Contains(err.Error(), "upgrade the server"); refused != (wantPosts == 0) {
				t.Errorf("version %s: %v", version, err)
			}
		}
		if posts.Load() != wantPosts || wantPosts > 0 && checks.Load() != 1 {
			t.Errorf("version %s: %d requests after %d checks, want %d", version, posts.Load(), checks.Load(), wantPosts)
		}
	}
}
