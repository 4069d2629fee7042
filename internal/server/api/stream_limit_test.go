package api_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestOpenStreamsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const perKey = 3
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.MaxStreams = perKey })
		go c.Watch.Run(t.Context())
		synctest.Wait()
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		key := func(project types.Project) *caller { return admin.with(c.KeyIn(t, project, types.KeyAdmin)) }
		opened := func(who *caller) (n int) {
			for range perKey + 1 {
				isOpen := who.connect(t, "/v1/watch")
				synctest.Wait()
				if isOpen() {
					n++
				}
			}
			return n
		}
		first, second, third := key("web"), key("web"), key("web")
		if a, b, c, other := opened(first), opened(second), opened(third), opened(key("data")); a != perKey || b != perKey || c != 0 || other != perKey {
			t.Errorf("three keys of a project opened %d, %d and %d streams, and one of another project %d", a, b, c, other)
		}
		owner := key("web")
		for _, id := range []string{c.KeyID(t, first.key), c.KeyID(t, second.key)} { // a project at its limit can still revoke keys
			owner.ok(t, "DELETE", "/v1/keys/"+id, "")
		}
		<-time.After(5 * time.Second)
		if n := opened(owner); n != perKey {
			t.Errorf("%d streams were opened after others had closed", n)
		}
	})
}
