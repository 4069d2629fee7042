package api_test

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
)

func TestRotateVMToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVMCluster(t, nil)
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		admin.addImage(t, "disk")
		admin.ok(t, "POST", "/v1/vms", smallVM("web"))
		admin.ok(t, "PATCH", "/v1/vms/web", `{"closed_ports":true}`)
		before, version := decode[client.VM](t, admin.ok(t, "GET", "/v1/vms/web", "")), c.Cluster.Cluster.Routes.Now()
		after := decode[client.VM](t, admin.ok(t, "POST", "/v1/vms/web/rotate-token", ""))
		if c.Cluster.Cluster.Routes.Now() == version {
			t.Error("the proxies were not notified")
		}
		check := func(when string) {
			for token, want := range map[string]int{before.TrafficToken: 0, after.TrafficToken: 1} {
				if got := (sandboxTokens{SandboxID: after.ID, TrafficAccessToken: token}).accepted(t, c.Cluster); got != want || before.TrafficToken == after.TrafficToken {
					t.Errorf("%s: %q is accepted %d times, want %d", when, token, got, want)
				}
			}
		}
		collect := func() {
			ctx, cancel := context.WithTimeout(t.Context(), 150*time.Minute)
			defer cancel()
			c.Routing.Run(ctx)
		}
		check("at first")
		c.restart(t)
		collect()
		check("hours after a restart")

		admin.handler = c.Handler()
		admin.ok(t, "DELETE", "/v1/vms/web", "")
		admin.expect(t, http.StatusNotFound, "POST", "/v1/vms/web/rotate-token", "")
		collect()
		if left, err := c.Records.Documents("token-secrets").List(t.Context()); err != nil || len(left) > 0 {
			t.Errorf("the secret of a deleted VM remains: %v", err)
		}
	})
}
