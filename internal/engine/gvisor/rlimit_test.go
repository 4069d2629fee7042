package gvisor

import (
	"strings"
	"testing"
)

func TestDataLimit(t *testing.T) {
	newPageLab(t, newTestEnv(t)).boot(128).want("exceed data", "<nil>")
}

func TestTooManyThreadsIsAnError(t *testing.T) {
	if got := newPageLab(t, newTestEnv(t)).boot(1024).ask("exceed threads"); !strings.Contains(got, "errno=11") {
		t.Errorf("got %q, want EAGAIN", got)
	}
}
