package nodes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestUpgradeCordonExpires(t *testing.T) {
	for name, tt := range map[string]struct {
		reasons []string
		remains bool
	}{
		"upgrade":                 {[]string{nodes.UpgradeReason}, false},
		"operator":                {[]string{"new disk"}, true},
		"operator during upgrade": {[]string{nodes.UpgradeReason, ""}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRunningCluster(t)
			for _, reason := range tt.reasons {
				if _, err := c.Nodes.UpdateNode(t.Context(), "aaaaaa", nodes.NodeChange{Cordoned: new(true), Reason: reason}); err != nil {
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
