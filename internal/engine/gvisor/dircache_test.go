package gvisor

import "testing"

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
