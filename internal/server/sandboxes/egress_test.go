package sandboxes_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestOldNodeGetsNoRules(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Node.Old = true
	c.Join(t, c.Node)
	rules := &types.EgressRules{Deny: []string{"192.0.2.7"}}
	req := servertest.MinuteRequest()
	req.AllowInternet, req.Egress = true, rules
	if _, err := c.Sandboxes.Create(t.Context(), req); !strings.Contains(fmt.Sprint(err), "cannot enforce outbound rules") {
		t.Errorf("create with only an old node: %v", err)
	}

	// An old node can deny all traffic, but cannot change the rules or log.
	req.Egress = &types.EgressRules{Deny: []string{types.AllTraffic}}
	closed := servertest.MustCreate(t, c, req)
	if closed.HasInternet() {
		t.Error("the old node has given the sandbox internet access")
	}
	if _, err := c.Sandboxes.SetEgress(t.Context(), closed.ID, rules, types.Injection{}); !errors.Is(err, errdefs.ErrUnsupported) || !strings.Contains(err.Error(), "upgrade it") {
		t.Errorf("change on an old node: %v", err)
	}

	injected := req
	injected.Injection.Proxy.Address = "proxy.test:1080"
	if _, err := c.Sandboxes.Create(t.Context(), injected); !strings.Contains(fmt.Sprint(err), "cannot enforce outbound rules") {
		t.Errorf("create with an injection: %v", err)
	}
	node := servertest.NewNode("bbbbbb")
	c.Join(t, node)
	req.Egress = rules
	for range 5 {
		box := servertest.MustCreate(t, c, req)
		if box.NodeID != node.ID || box.Egress == nil || box.AllowInternet {
			t.Fatalf("on node %s with rules %+v and AllowInternet %t", box.NodeID, box.Egress, box.AllowInternet)
		}
		if entries, err := c.Sandboxes.EgressLog(t.Context(), box.ID, time.Time{}, 1); len(entries) != 1 {
			t.Errorf("log: %+v, %v", entries, err)
		}
	}
}
