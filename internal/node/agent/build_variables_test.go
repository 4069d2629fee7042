package agent

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestBuildVariables(t *testing.T) {
	const token, url = "made-up-credential", "postgres://ada:b@db/x"
	all := map[string]string{"BASE": "b/more", "GH_TOKEN": token, "DB_PASS": "b", "EXPANDED": "x:b", "PASTED": "x:" + token, "URL": url}
	for _, tc := range []struct {
		sdk         bool
		retain, log string
		want        map[string]string
	}{
		{true, types.BuildEnvNonSecret, "GH_TOKEN is build-only", map[string]string{"BASE": "b/more"}},
		{true, types.BuildEnvNone, "BASE is build-only", map[string]string{"BASE": "b"}},
		{true, types.BuildEnvAll, "GH_TOKEN ***", all},
		{true, types.BuildEnvNonSecret, "URL is build-only", map[string]string{"BASE": "b/more"}},
		{false, types.BuildEnvNone, "GH_TOKEN ***", all},
	} {
		bubble(t, func(m *testHost) {
			s := newFakeBuildGuest(m)
			n := m.boot()
			var seen map[string]string
			s.do = func(c buildCommand) result {
				seen = c.Cfg.GetEnvs()
				return result{}
			}
			req := withSteps("b-1")
			req.Sdk, req.BuildEnv, req.Steps = tc.sdk, tc.retain, []*agentv1.BuildStep{
				{Type: "ENV", Args: []string{"GH_TOKEN", token, "DB_PASS", "b", "PASTED", "x:" + token, "URL", url}},
				{Type: "ENV", Args: []string{"BASE", "$BASE/more", "EXPANDED", "x:$DB_PASS"}},
				{Type: "RUN", Args: []string{"clone " + token}},
			}
			b := n.await(n.startTestBuild(req))
			if diff := cmp.Diff(all, seen) + cmp.Diff(tc.want, b.GetGuest().GetEnv()); diff != "" {
				m.t.Errorf("%q: variables of the step and of the template (-want +got):\n%s", tc.retain, diff)
			}
			if log := strings.Join(messages(b), "\n"); strings.Contains(log, token) || !strings.Contains(log, tc.log) {
				m.t.Errorf("%q: log:\n%s", tc.retain, log)
			}
		})
	}
}
