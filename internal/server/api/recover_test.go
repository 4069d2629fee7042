package api_test

import (
	"net/http"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestOnlyOperatorsStateThatAHostIsOff(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for key, want := range map[string]int{
		c.Key(t): http.StatusNotFound, c.KeyAs(t, types.KeySandboxes): http.StatusForbidden, c.KeyIn(t, "course", types.KeyAdmin): http.StatusForbidden,
	} {
		as := &caller{handler: c.Handler(), key: key}
		if w := as.do("POST", "/v1/sandboxes/iaaaaaa0000000000000/recover", `{"host_is_off":true}`); w.Code != want {
			t.Errorf("got %d %s, want %d", w.Code, w.Body, want)
		}
	}
}
