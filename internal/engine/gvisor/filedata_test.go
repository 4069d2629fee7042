package gvisor

import (
	"fmt"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

func TestMappedWritesAdvanceTimes(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	for _, path := range []string{"/tmp/new", "/etc/keep"} {
		g.want("disk map "+path, "<nil>")
		for range 2 { // saved with clean pages, then with dirty ones
			g = g.clone(g.snapshot())
			g.want("disk store "+path, "<nil>")
		}
		g.want("disk endings "+path, "<nil>")
	}
}

func TestHardLinksShareAttributes(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	g.want("disk link /srv/file", "<nil>")
	g.want("disk relink /srv/file", "<nil>")
	g.clone(g.snapshot()).want("disk relink /srv/file", "<nil>")
}

func TestSparseFiles(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	g.want("disk holes /srv/file", "<nil>")
	g.want("disk punch /srv/file", "<nil>")
	g.clone(g.snapshot()).want("disk punch /srv/file", "<nil>")
}

func TestListingsMatchStat(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	g.want("mkdir /srv/new", "<nil>")
	g.want("put /srv/d/file text", "<nil>")
	g.want("disk listing /srv", "<nil>")
	g.clone(g.snapshot()).want("disk listing /srv", "<nil>")
}

func TestMappedWritesAdvanceTimesInVolumes(t *testing.T) {
	l := newPageLab(t, newTestEnv(t))
	s := l.spec(t, "serve", fmt.Sprintf(":%d", guestPort))
	s.Mounts = []engine.Mount{{Dir: t.TempDir(), Path: "/data"}}
	g := l.start(s)
	g.want("disk map /data/file", "<nil>")
	g.want("disk store /data/file", "<nil>")
	dir := g.snapshot()
	g.stop()
	g.clone(dir).want("disk store /data/file", "<nil>")
}

func TestRemovedACLStaysRemoved(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(128)
	g.want("mkdir /srv/new", "<nil>")
	for _, step := range []string{"grant", "revoke"} {
		g.want("disk "+step+" /srv/new", "<nil>")
		dir, _ := g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
		g = g.clone(dir)
	}
	g.want("disk noacl /srv/new", "<nil>")
}
