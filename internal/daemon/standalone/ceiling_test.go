package standalone

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
)

func TestLastKnownCeilingApplies(t *testing.T) {
	s := newSocket(t)
	do := func(request string) types.Sandbox {
		t.Helper()
		var box client.Sandbox
		if code, text := s.ask(request); code >= http.StatusBadRequest || json.Unmarshal([]byte(text), &box) != nil {
			t.Fatalf("%s: %d %s", request, code, text)
		}
		got, _ := s.node.active().Cluster.Index.Get(types.SandboxID(box.ID))
		return got
	}
	fetch := s.node.cfg.Templates
	learn := func(ceilings string) {
		t.Helper()
		s.node.cfg.Templates = func(ctx context.Context, req *clusterv1.TemplatesRequest) (*clusterv1.TemplatesResponse, error) {
			resp, err := fetch(ctx, req)
			resp.Ceilings = []byte(ceilings)
			return resp, err
		}
		if err := s.node.refreshOnce(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	const create = `POST /v1/sandboxes {"template":"base"}`
	paused := "POST /v1/sandboxes/" + string(do(create).ID)
	do(paused + "/pause {}")
	learn(`{"default":{"allow":["a.test"]}}`)
	for _, request := range []string{create, paused + "/resume {}"} {
		if box := do(request); box.AllowInternet || !box.Egress.DeniesAll() || !slices.Equal(box.Egress.Allow, []string{"a.test"}) {
			t.Errorf("%s: internet %t, rules %+v", request, box.AllowInternet, box.Egress)
		}
	}
	if restarted, err := New(t.Context(), s.node.cfg); err != nil || restarted.active().Cluster.Ceilings.Of("") == nil {
		t.Errorf("no ceiling after a restart: %v", err)
	}
	if learn(`{}`); !do(create).AllowInternet {
		t.Error("a removed ceiling still applies")
	}
}
