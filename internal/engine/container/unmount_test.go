package container_test

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
)

func TestUnmountFindsAMovedMount(t *testing.T) {
	h := newTestHost(t)
	e, s := h.open(t), h.server(t)
	s.Mounts = []engine.Mount{{Dir: t.TempDir(), Path: "/old/data"}}
	must(t, e.Start(testContext(t), s))
	for _, command := range []string{"put /old/data/x text", "rename /old /new", "cd /new/data"} {
		if got := h.ask(t, s.ID, command); got != "<nil>" {
			t.Fatalf("%s: %s", command, got)
		}
	}
	if err := e.Unmount(testContext(t), s.ID, "/old/data"); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("a busy mount: got %v, want ErrConflict", err)
	}
	h.ask(t, s.ID, "cd /")
	must(t, e.Unmount(testContext(t), s.ID, "/old/data"))
	if h.ask(t, s.ID, "cat /new/data/x") == "text" {
		t.Error("the guest still reads the volume")
	}
}
