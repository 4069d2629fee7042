package api_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestWaitingCreateIsVisibleAndRevocable(t *testing.T) {
	const metadata = `"metadata":{"cloister.dev/create-wait":"10m","cloister.dev/node-selector":"gpu"}`
	for _, path := range []string{"/sandboxes", "/v2/sandboxes", "/v1/sandboxes"} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			handler := c.Handler()
			admin, other := &caller{handler: handler, key: c.Key(t)}, &caller{handler: handler, key: c.KeyIn(t, "other", types.KeyAdmin)}
			key := decode[struct{ ID, Key string }](t, admin.do("POST", "/v1/keys", `{"name":"job"}`))
			body, status := `{"templateID":"base",`+metadata+`}`, make(chan int)
			if path == "/v1/sandboxes" {
				body = strings.Replace(body, "templateID", "template", 1)
			}
			go func() { status <- (&caller{handler: handler, key: key.Key}).do("POST", path, body).Code }()
			servertest.Sleep(time.Minute)

			want := client.WaitingCreates{ForCapacity: 1, LongestSeconds: 60}
			if got := decode[client.Status](t, admin.do("GET", "/v1/status", "")).Waiting; got == nil || *got != want {
				t.Errorf("%s: waiting: %+v", path, got)
			}
			if got := decode[client.Status](t, other.do("GET", "/v1/status", "")); got.Waiting != nil || got.Room != nil {
				t.Errorf("%s: another project sees %+v and %+v", path, got.Waiting, got.Room)
			}
			registry, gauges := prometheus.NewRegistry(), map[string]float64{}
			registry.MustRegister(c.Nodes.Collector())
			families, err := registry.Gather()
			for _, f := range families {
				gauges[f.GetName()] = f.GetMetric()[0].GetGauge().GetValue()
			}
			if gauges["cloister_unmet_demand_requests"] != 1 || gauges["cloister_unmet_demand_cpu_cores"] != 2 {
				t.Errorf("%s: metrics: %v, %v", path, gauges, err)
			}

			revoked := time.Now()
			admin.do("DELETE", "/v1/keys/"+key.ID, "")
			if got := <-status; got != http.StatusForbidden || time.Since(revoked) > 5*time.Second {
				t.Errorf("%s: status %d, %v after the revocation", path, got, time.Since(revoked))
			}
		})
	}
}

func TestSDKsDoNotRepeatTheDefaultWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, c := newCaller(t)
		cluster.Node.Room = 1
		paused := "/sandboxes/" + c.create(t, `{"templateID":"base"}`)
		c.ok(t, "POST", paused+"/pause", "")
		c.create(t, `{"templateID":"base","timeout":3600}`)
		for path, body := range map[string]string{"/v2/sandboxes": `{"templateID":"base"}`, paused + "/connect": `{"timeout":60}`} {
			w := c.do("POST", path, body)
			if w.Code != http.StatusServiceUnavailable || w.Header().Get("Should-Retry") != "false" || !strings.Contains(w.Body.String(), "has waited") {
				t.Errorf("%s: %d %v %s", path, w.Code, w.Header(), w.Body)
			}
		}
	})
}
