package upgrade

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestOrder(t *testing.T) {
	var got []string
	for _, h := range Order([]Host{
		{Name: "b", Role: types.RoleNode},
		{Name: "z", Role: types.RoleProxy},
		{Name: "a", Role: types.RoleNode},
		{Name: "y", Role: types.RoleServer},
		{Name: "c", Role: types.RoleProxy},
	}) {
		got = append(got, h.String())
	}
	if diff := cmp.Diff([]string{"server y", "proxy c", "proxy z", "node a", "node b"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestPlan(t *testing.T) {
	to := Binary{Version: "0.4.0+new", Architecture: "amd64", Digest: "new"}
	old := Host{Version: "0.3.0", Architecture: "amd64", Digest: "old"}
	current := Host{Version: to.Version, Architecture: "amd64", Digest: "new"}
	packaged := Host{Version: "0.3.0", Architecture: "amd64", Digest: "old", Obstacle: "dpkg owns it"}
	for name, tt := range map[string]struct {
		server, node Host
		want         [2]string
	}{
		"outdated":             {old, old, [2]string{"upgrade", "upgrade"}},
		"continued":            {current, old, [2]string{"none", "upgrade"}},
		"another build":        {current, Host{Version: to.Version, Architecture: "amd64", Digest: "rebuilt"}, [2]string{"none", "upgrade"}},
		"another commit":       {current, Host{Version: "0.4.0+zzz", Architecture: "amd64", Digest: "old"}, [2]string{"none", "upgrade"}},
		"newer":                {old, Host{Version: "0.10.0", Architecture: "amd64", Digest: "newer"}, [2]string{"upgrade", "skip it runs a newer version"}},
		"obstacle":             {old, packaged, [2]string{"upgrade", "skip dpkg owns it"}},
		"never connected":      {old, Host{Obstacle: "down"}, [2]string{"upgrade", "skip down"}},
		"down, but current":    {old, Host{Version: to.Version, Obstacle: "down"}, [2]string{"upgrade", "none"}},
		"another architecture": {old, Host{Version: "0.3.0", Architecture: "arm64", Digest: "arm"}, [2]string{"upgrade", "skip its architecture is arm64"}},
		"server skipped":       {packaged, old, [2]string{"skip dpkg owns it", "skip upgrade the server, s, first"}},
		"server packaged":      {Host{Version: to.Version, Architecture: "amd64", Digest: "deb", Obstacle: "dpkg owns it"}, old, [2]string{"none", "upgrade"}},
		"second architecture":  {Host{Version: to.Version, Architecture: "arm64", Digest: "arm"}, old, [2]string{"none", "upgrade"}},
	} {
		tt.server.Name, tt.server.Role, tt.node.Name, tt.node.Role = "s", types.RoleServer, "n", types.RoleNode
		steps := Plan([]Host{tt.node, tt.server}, to)
		for i, want := range tt.want {
			got := strings.TrimSpace(string(steps[i].Action) + " " + steps[i].Obstacle)
			if !strings.HasPrefix(got, want) || steps[i].Action != ActionSkip && got != want {
				t.Errorf("%s: %s: %q, want %q", name, steps[i].Host, got, want)
			}
		}
	}
}

func TestPlanKeepsTheQuorum(t *testing.T) {
	to := Binary{Version: "0.4.0", Architecture: "amd64", Digest: "new"}
	const refused = "skip its restart would cost the quorum: first start or remove "
	for servers, want := range map[string]string{ // v is a voter and l a learner; upper case is unreachable
		"vvv": "upgrade", "vL": "upgrade", "vvvL": "upgrade", "lvV": "upgrade", "vvvvV": "upgrade",
		"vvV": refused + "s2", "vvVl": refused + "s2", "vvvVV": refused + "s3 and s4",
	} {
		var hosts []Host
		for i, kind := range strings.Split(servers, "") {
			h := Host{Name: "s" + strconv.Itoa(i), Role: types.RoleServer, Version: "0.3.0", Architecture: "amd64", Learner: strings.EqualFold(kind, "l")}
			if h.Unreachable = kind == strings.ToUpper(kind); h.Unreachable {
				h.Obstacle = "it is not connected"
			}
			hosts = append(hosts, h)
		}
		first := Plan(hosts, to)[0]
		if got := strings.TrimSpace(string(first.Action) + " " + first.Obstacle); got != want {
			t.Errorf("%s: %q, want %q", servers, got, want)
		}
	}
}

func TestAwaitQuorumReportsWhatItWaitsFor(t *testing.T) {
	states := []string{"unreachable", "unreachable", "syncing", "ready"}
	var polls atomic.Int64
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(client.ServerList{Servers: []client.Server{
			{Name: "a", Role: "leader", State: "ready"}, {Name: "b", Role: "standby", State: "ready"}, {Name: "c", Role: "standby", State: states[polls.Add(1)-1]},
		}})
	}))
	defer s.Close()
	api := client.New(s.URL, "key")
	defer api.Close()
	var told []string
	err := AwaitQuorum(t.Context(), api, "b", time.Hour, func(text string) { told = append(told, text) })
	if err != nil || len(told) != 2 || !strings.Contains(told[0], "c is unreachable") || !strings.Contains(told[1], "c is syncing") {
		t.Errorf("messages %q, %v", told, err)
	}
}

func TestPlanSkipsNoRelease(t *testing.T) {
	for versions, want := range map[[2]string]Action{
		{"0.5.0+abc", "0.7.0"}: ActionSkip, {"0.5.0", "0.6.1"}: ActionUpgrade, {"0.6.0+abc", "0.7.0+def"}: ActionUpgrade,
	} {
		got := Plan([]Host{{Role: types.RoleServer, Version: versions[0], Digest: "old"}}, Binary{Version: versions[1], Digest: "new"})[0]
		if got.Action != want || (want == ActionSkip) != strings.Contains(got.Obstacle, "stop every daemon") {
			t.Errorf("from %s to %s: %s %s, want %s", versions[0], versions[1], got.Action, got.Obstacle, want)
		}
	}
}
