package gvisor

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"gvisor.dev/gvisor/pkg/sentry/state/checkpointfiles"
)

// TestDirectoryCache checks that the cache retains directories, but none that is deleted, also in a restored guest.
func TestDirectoryCache(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	visit := func() {
		for _, how := range []string{"rmdir", "rename"} {
			g.ask("mkdir /srv/" + how)
			g.ask("cat /srv/" + how + "/missing")
		}
	}
	visit()
	clone := g.clone(g.snapshot())
	visit()
	if g.e.suspendDirCache(t.Context(), &guest{id: g.spec.ID}, false) == 0 {
		t.Error("the guest caches no directory after a save")
	}
	visit()
	for _, each := range []*pageGuest{g, clone} {
		each.want("delete-watched rmdir /srv/rmdir", "<nil>")
		each.want("delete-watched rename /srv/rename", "<nil>")
	}
}

func TestCheckpointOmitsUnusedImageFiles(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	g.want("cat /srv/change/fchmod", "fchmod")
	saved := g.snapshot()
	state, err := os.ReadFile(filepath.Join(saved, checkpointfiles.StateFileName))
	if err != nil || bytes.Contains(state, []byte("fchmod")) {
		t.Errorf("the checkpoint has the dentry of a closed file: %v", err)
	}
	g.want("cat /srv/change/fchmod", "fchmod")
	g.clone(saved).want("cat /srv/change/fchmod", "fchmod")
}
