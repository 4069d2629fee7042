package api_test

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/api/authhook"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// fakeAuthHook is an authorization hook that records requests and returns a fixed result.
type fakeAuthHook struct {
	asked  []authhook.Request
	answer error
}

func (s *fakeAuthHook) Authorize(_ context.Context, q authhook.Request) error {
	s.asked = append(s.asked, q)
	return s.answer
}

// TestAuthorizationHook checks that the hook is called before writes, unless the role already denies them.
func TestAuthorizationHook(t *testing.T) {
	c, own := servertest.NewCluster(t, nil), &fakeAuthHook{}
	handler := api.New(api.Config{Server: c.Server, Auth: c.Keys(), Log: slog.New(slog.DiscardHandler), Callback: own})
	key := &caller{handler: handler, key: c.KeyIn(t, "course", types.KeySandboxes)}
	if w := key.do("POST", "/v2/sandboxes", `{"templateID":"base"}`); w.Code != http.StatusCreated {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	key.do("GET", "/v2/sandboxes", "")
	key.do("POST", "/v1/keys", `{"name":"x"}`)
	want := authhook.Request{Key: "test", Role: "sandboxes", Verb: "create", Resource: "sandboxes", Project: "course"}
	if len(own.asked) != 1 || own.asked[0] != want {
		t.Errorf("hook received %+v", own.asked)
	}
	own.answer = errdefs.Unavailablef("auth-callback-url does not answer")
	if w := key.do("DELETE", "/sandboxes/"+missingSandboxID, ""); w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "auth-callback-url") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if w := key.do("GET", "/v2/sandboxes", ""); w.Code != http.StatusOK {
		t.Errorf("a list: %d %s", w.Code, w.Body)
	}
}
