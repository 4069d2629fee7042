package routing_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestProxyOfAnOldReleaseIsRefusedUntilItIsUpgraded(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	client := routeClient(t, c.Server, servertest.ProxyCaller)
	for _, level := range []types.Level{0, types.OldestLevel - 1, types.OldestLevel} {
		_, reported := client.Report(t.Context(), &proxyv1.ReportRequest{Sequence: 1, Full: true, Proxy: &proxyv1.Proxy{Rights: int32(level)}})
		_, found := client.Lookup(t.Context(), &proxyv1.LookupRequest{Id: string(box.ID)})
		for _, err := range []error{reported, found} {
			if refused := err != nil && strings.Contains(err.Error(), "0.6.0 or later"); refused != (level < types.OldestLevel) || !refused && err != nil {
				t.Errorf("level %d: %v", level, err)
			}
		}
	}
}
