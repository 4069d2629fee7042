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
		state      string
		autoResume bool
		want       error
	}{
		{"running", false, nil},
		{"resuming", false, nil},
		{"migrating", false, nil},
		{"pausing", true, nil},
		{"paused", true, nil},
		{"pausing", false, errdefs.ErrConflict},
		{"paused", false, errdefs.ErrConflict},
		{"failed", true, errdefs.ErrConflict},
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if err := json.NewEncoder(w).Encode(client.Sandbox{ID: "a", State: tt.state, AutoResume: tt.autoResume}); err != nil {
				t.Error(err)
			}
		}))
		cn := New(api.URL, "key", api.URL)
		if _, err := cn.Guest(t.Context(), "a", ""); !errors.Is(err, tt.want) {
			t.Errorf("%s, auto-resume %t: %v; want %v", tt.state, tt.autoResume, err, tt.want)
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
