package clientconn

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// TestGuestInTransition checks that a command accepts each state in which the proxy holds a request until the sandbox runs.
func TestGuestInTransition(t *testing.T) {
	for _, tt := range []struct {
		box  client.Sandbox
		want error
	}{
		{client.Sandbox{State: "running"}, nil},
		{client.Sandbox{State: "resuming"}, nil},
		{client.Sandbox{State: "migrating"}, nil},
		{client.Sandbox{State: "pausing", AutoResume: true}, nil},
		{client.Sandbox{State: "paused", AutoResume: true}, nil},
		{client.Sandbox{State: "pausing", Cause: "shutdown"}, nil},
		{client.Sandbox{State: "paused", Cause: "shutdown", Interrupted: true}, nil},
		{client.Sandbox{State: "pausing"}, errdefs.ErrConflict},
		{client.Sandbox{State: "paused"}, errdefs.ErrConflict},
		{client.Sandbox{State: "failed", AutoResume: true}, errdefs.ErrConflict},
		{client.Sandbox{State: "lost", Cause: "node_down"}, errdefs.ErrConflict},
	} {
		tt.box.ID = "a"
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if err := json.NewEncoder(w).Encode(tt.box); err != nil {
				t.Error(err)
			}
		}))
		cn := New(api.URL, "key", api.URL)
		if _, err := cn.Guest(t.Context(), "a", ""); !errors.Is(err, tt.want) {
			t.Errorf("%+v: %v; want %v", tt.box, err, tt.want)
		}
		cn.Close()
		api.Close()
	}
}

func TestCommandOfALostSandboxMayContinue(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"id":"a","state":"lost"}`) }))
	defer api.Close()
	cn := New(api.URL, "key", api.URL)
	defer cn.Close()
	s := &session{guest: &Guest{api: cn.API, Sandbox: client.Sandbox{ID: "a"}}}
	if err := s.cut(t.Context(), io.ErrUnexpectedEOF); !strings.HasSuffix(err.Error(), "the command continues") {
		t.Error(err)
	}
}
