package api_test

import (
	"strings"
	"testing"
)

func TestEveryNewSandboxNeedsAToken(t *testing.T) {
	_, c := newCaller(t)
	for _, path := range []string{"/sandboxes", "/v2/sandboxes"} {
		for _, fields := range []string{``, `,"secure":false`, `,"secure":null`} {
			if w := c.ok(t, "POST", path, `{"templateID":"base"`+fields+`}`); !strings.Contains(w.Body.String(), `"envdAccessToken":"`) {
				t.Errorf("%s with %s: %s", path, fields, w.Body)
			}
		}
	}
}
