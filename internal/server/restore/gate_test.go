package restore_test

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/sourcetest"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestNodeDeletionsPassTheGate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Cluster.Restoring.Store(true)
	agent, err := c.Cluster.Agent(c.Node.ID)
	if err != nil {
		t.Fatal(err)
	}
	deletes := regexp.MustCompile(`^(Delete|Discard|Drop|Evict|Forget|Kill|Prune|Purge|Remove)`)
	for method, call := range reflect.ValueOf(agent).Methods() {
		if !deletes.MatchString(method.Name) {
			continue
		}
		out := call.Call([]reflect.Value{reflect.ValueOf(cluster.Automatic(t.Context())), reflect.New(call.Type().In(1).Elem())})
		if err, _ := reflect.TypeAssert[error](out[1]); err == nil || !strings.Contains(err.Error(), "restore finish") {
			t.Errorf("a collector's %s has reached the node: %v", method.Name, err)
		}
	}
}

// The calls are those that delete records, files, objects in a bucket or VMs, and the one that opens the gate.
func TestNoCollectorBypassesTheGate(t *testing.T) {
	(&sourcetest.Rule{
		Dirs:   []string{"server", "daemon/backup"},
		Calls:  `^(os\.Remove|cluster\.Confirmed|[\w.]+\.(DeleteRecord|RemoveMachine|To\.remove)|[\w.]*(?i:records|placements|stored?|bucket)\.(Delete|Remove))\w*\(`,
		Unless: `^[\w.]+\.MayDelete\(`, Exceptions: "testdata/ungated.txt", Advice: "check Cluster.MayDelete first",
	}).Check(t)
}

// A timeout is the node's own setting, so it is current.
func TestTimeoutsAndKillsContinue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		expiring, killed := servertest.MustCreate(t, f.Cluster, servertest.MinuteRequest()), servertest.MustCreate(t, f.Cluster, servertest.MinuteRequest())
		f.restore(f.a)
		f.check(f.Sandboxes.Kill(t.Context(), killed.ID))
		f.wait(time.Minute, f.a)
		f.check(f.Sandboxes.Expire(cluster.Automatic(t.Context()), sandboxes.Decision{ID: expiring.ID, Generation: expiring.Generation, Forced: true}))
		if box, _ := f.Server.Cluster.Index.Get(expiring.ID); box.State != types.StateDeleted {
			t.Errorf("the expired sandbox is %s", box.State)
		}
	})
}
