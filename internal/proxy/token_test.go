package proxy

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestMissingTokenHasHint checks that only a client without credentials is told to upgrade, whatever the agent's version.
func TestMissingTokenHasHint(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{State: types.StateRunning, Generation: 2, Secure: true})
	deny := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "denied", http.StatusUnauthorized) })
	r.listen(t, testID, GuestAgentPort, deny)
	r.listen(t, testID, 8000, deny)
	agent := toGuest("49983")
	for protocol, c := range map[string]*http.Client{"h1": client(t), "h2c": h2cClient(t)} {
		for _, tt := range []struct {
			path   string
			header []string
			hint   bool
		}{
			{"/process.Process/Start", agent, true},
			{"/files?path=a", agent, true},
			{"/files?path=a&signature=v1_x", agent, false},
			{"/process.Process/Start", append(toGuest("49983"), headerAccess, "wrong"), false},
			{"/", toGuest("8000"), false},
		} {
			res, body := do(t, c, r.request(t, http.MethodPost, tt.path, strings.NewReader(strings.Repeat("x", 20_000)), tt.header...))
			if res.StatusCode != http.StatusUnauthorized || strings.Contains(body, insecureHint) != tt.hint {
				t.Errorf("%s %s %q: %d %s", protocol, tt.path, tt.header, res.StatusCode, body)
			}
		}
	}
	r.set(testID, types.Route{State: types.StatePaused, Generation: 3, Secure: true, AutoResume: true, Access: types.SumOf("token")})
	if res, body := r.get(t, "/envs", agent...); res.StatusCode != http.StatusForbidden || !strings.Contains(body, insecureHint) {
		t.Errorf("paused: %d %s", res.StatusCode, body)
	}
}
