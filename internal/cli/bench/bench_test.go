package bench

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestPercentile(t *testing.T) {
	hundred := Series{}
	for i := range 100 {
		hundred.Samples = append(hundred.Samples, float64(100-i))
	}
	for _, tc := range []struct {
		s       Series
		p, want float64
	}{
		{Series{}, 50, 0},
		{Series{Samples: []float64{7}}, 0, 7},
		{Series{Samples: []float64{7}}, 99, 7},
		{Series{Samples: []float64{3, 1, 2}}, 50, 2},
		{Series{Samples: []float64{4, 3, 2, 1}}, 50, 2},
		{hundred, 0, 1},
		{hundred, 50, 50},
		{hundred, 95, 95},
		{hundred, 99, 99},
		{hundred, 100, 100},
	} {
		if got := tc.s.Percentile(tc.p); got != tc.want {
			t.Errorf("p%v of %v = %v, want %v", tc.p, tc.s.Samples, got, tc.want)
		}
	}
	if hundred.Samples[0] != 100 {
		t.Error("percentile sorted the samples in place")
	}
}

// connect returns a connection to a fake cluster whose guest agents send empty responses.
func connect(t *testing.T) *clientconn.Conn {
	t.Helper()
	agents := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	t.Cleanup(agents.Close)
	url, key := servertest.NewCluster(t, nil).Serve(t)
	cn := clientconn.New(url, key, agents.URL)
	t.Cleanup(cn.Close)
	return cn
}

func expectNothingLeft(t *testing.T, cn *clientconn.Conn) {
	t.Helper()
	for s, err := range cn.API.AllSandboxes(t.Context(), client.ListSandboxesOptions{}) {
		t.Errorf("leftover sandbox: %+v, %v", s, err)
	}
}

// A sandbox that is being created during an interrupt is still killed.
func TestInterrupted(t *testing.T) {
	cn := connect(t)
	ctx, cancel := context.WithCancel(t.Context())
	b := &bench{Config: Config{Conn: cn, Template: "base"}}
	made, _, failures := b.createMany(ctx, 3, 2)
	cancel()
	if len(made) != 3 || len(failures) > 0 {
		t.Fatalf("%v, %v", made, failures)
	}
	if _, _, failures := b.createMany(ctx, 3, 2); len(failures) != 3 {
		t.Errorf("creates started after the interrupt: %v", failures)
	}
	b.killAll(ctx, made)
	expectNothingLeft(t, cn)
}

// The measurements of a fake cluster are meaningless, but each tier must finish and clean up.
func TestPause(t *testing.T) {
	cn := connect(t)
	chosen := slices.DeleteFunc(Tiers(), func(tier Tier) bool {
		return !slices.Contains([]string{"pause", "resume", "snapshot", "fork"}, tier.Name)
	})
	report, err := Run(t.Context(), Config{Conn: cn, Template: "base", Samples: 4, Progress: t.Output()}, chosen)
	if err != nil || report.Failed != nil || len(report.Tiers) != 4 {
		t.Fatalf("%+v, %v", report, err)
	}
	if p := report.Tiers["pause"].Series; len(p) != 1 || len(p[0].Samples) != 4 || p[0].Target != pauseTarget {
		t.Errorf("%+v", p)
	}
	expectNothingLeft(t, cn)
}

// A template with saved processes has a fixed size. Only the cold tier cannot do without other sizes.
func TestTemplateOfFixedSize(t *testing.T) {
	cfg := Config{Conn: connect(t), Template: "base", Samples: 1, Progress: t.Output()}
	b := &bench{Config: cfg}
	s, _, err := b.create(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := cfg.Conn.Post(t.Context(), "/sandboxes/"+s.ID+"/snapshots", `{"name":"fixed"}`)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	b.Template = "fixed"
	if _, err := b.createSized(t.Context(), client.Resources{MemoryBytes: 1 << 30}); err != nil {
		t.Error(err)
	}
	chosen, _ := chooseTiers([]string{"cold", "pause"})
	report, err := Run(t.Context(), b.Config, chosen)
	if err != nil || !client.IsInvalid(report.Failed) || len(report.Tiers["pause"].Series) == 0 {
		t.Errorf("%+v, %v; want the failure of cold and the result of pause", report, err)
	}
}
