package cli

import (
	"regexp"
	"strings"
	"testing"
)

func TestSandboxShowsItsWait(t *testing.T) {
	w := newWorld(t)
	id := strings.TrimSpace(w.must("sandbox", "create"))
	if out := w.must("sandbox", "show", id); !regexp.MustCompile(`waited for a CPU +1m30s\n`).MatchString(out) {
		t.Errorf("no wait of 90 s:\n%s", out)
	}
}
