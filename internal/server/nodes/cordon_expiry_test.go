package nodes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestUpgradeCordonExpires(t *testing.T) {
	for name, tt := range map[string]struct {
		cordons []nodes.NodeChange
		remains bool
	}{
		"upgrade":                        {[]nodes.NodeChange{{Owner: types.CordonUpgrade, Reason: "any text"}}, false},
		"upgrade by 0.5":                 {[]nodes.NodeChange{{Reason: "upgrade in progress"}}, false},
		"operator":                       {[]nodes.NodeChange{{Reason: "new disk"}}, true},
		"operator during upgrade":        {[]nodes.NodeChange{{Owner: types.CordonUpgrade}, {}}, true},
		"operator during upgrade by 0.5": {[]nodes.NodeChange{{Reason: "upgrade in progress"}, {}}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRunningCluster(t)
			for _, change := range tt.cordons {
				change.Cordoned = new(true)
				if _, err := c.Nodes.UpdateNode(t.Context(), "aaaaaa", change); err != nil {
					t.Fatal(err)
				}
			}
			for _, want := range []bool{true, tt.remains} {
				servertest.Advance(t, c, 9*time.Minute, c.Node)
				if n, err := c.Nodes.GetNode(t.Context(), "aaaaaa"); err != nil || n.Settings.Cordoned != want {
					t.Errorf("%s: %+v, %v; want cordoned %t", name, n.Settings, err, want)
				}
			}
		})
	}
}
