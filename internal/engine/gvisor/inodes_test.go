package gvisor

import (
	"fmt"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

// fileChanges returns the files in /srv/change of the test image. Each is named for what the guest's change-file does to it.
func fileChanges() []string {
	return []string{"write", "chmod", "fchmod", "chown", "truncate", "touch", "xattr", "link", "rename"}
}

// TestFileIdentity checks that the disk is one device, and that a file of the image retains its inode number when it changes.
func TestFileIdentity(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	for i := range 100 { // enough to reach the numbers of the image's files
		g.ask(fmt.Sprintf("mkdir /srv/d/directory%d", i))
		g.ask(fmt.Sprintf("put /srv/d/file%d text", i))
	}
	files, _ := g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	for _, each := range []*pageGuest{g, g.clone(g.snapshot()), g.clone(files)} {
		for _, name := range fileChanges() {
			each.want("change-file /srv/change/"+name, "<nil>")
		}
		each.want("check-numbers", "<nil>")
	}
	files, _ = g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	g.clone(files).want("check-numbers", "<nil>")
}
