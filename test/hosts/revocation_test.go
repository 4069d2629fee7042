package hosts_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/test/harness"
)

// revocationEndsCommand checks that a proxy on another host closes a revoked key's command stream, and then rejects its token.
func revocationEndsCommand(t *testing.T, c *harness.Cluster, proxy *harness.Machine, id string) {
	t.Helper()
	key, err := c.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "leaked", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	token := accessTokenFor(t, c.Server, key.Secret, id)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ctx, call := connect.NewClientContext(ctx)
	call.RequestHeader().Set("E2b-Sandbox-Id", id)
	call.RequestHeader().Set("X-Access-Token", token)
	h := proxy.HTTP()
	defer h.CloseIdleConnections()
	stream, err := processconnect.NewProcessClient(h, "http://127.0.0.1:3002").Start(ctx, &process.StartRequest{
		Process: &process.ProcessConfig{Cmd: "/bin/sh", Args: []string{"-c", "sleep 900"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stream.Close() }()
	if !stream.Receive() {
		t.Fatalf("the command did not start: %v", stream.Err())
	}
	if err := c.Client().RevokeKey(ctx, key.ID); err != nil {
		t.Fatal(err)
	}
	for stream.Receive() {
		if stream.Msg().GetEvent().GetEnd() != nil {
			t.Error("the command exited")
		}
	}
	if ctx.Err() != nil {
		t.Fatal("the stream outlives its key")
	}
	if got, ok := errors.AsType[*responseError](askAgent(ctx, proxy, id, token)); !ok || got.status != http.StatusUnauthorized {
		t.Errorf("the revoked key's token: %v", got)
	}
}

// accessTokenFor fetches a sandbox's access token with an API key.
func accessTokenFor(t *testing.T, server *harness.Machine, key, id string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:3000/v1/sandboxes/"+id, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("X-Api-Key", key)
	h := server.HTTP()
	defer h.CloseIdleConnections()
	resp, err := h.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	var box client.Sandbox
	if err := json.NewDecoder(resp.Body).Decode(&box); err != nil || box.AccessToken == "" {
		t.Fatalf("no access token: status %d, %v", resp.StatusCode, err)
	}
	return box.AccessToken
}
