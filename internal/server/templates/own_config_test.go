package templates_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

const sourceOfA = "docker://registry.test/a:1"

// oldBuild returns a template as version 0.1 recorded it. All have the same files, and the configuration of the first source, a.
func oldBuild(t *testing.T, c *servertest.Cluster, name string, change func(*types.Build)) {
	t.Helper()
	now := time.Now().UTC()
	b := types.Build{
		ID: "build-" + name, State: types.BuildReady, Tags: []string{"default"}, ImageDigest: servertest.BaseDigest, Source: sourceOfA,
		Sources: []string{"registry.test/" + name + ":1"}, Resources: types.Resources{MilliCPU: 2000, MemoryBytes: 512 << 20, DiskBytes: 4 << 30},
		Guest: types.GuestSettings{Env: map[string]string{"TOKEN": "secret-of-a", "PATH": "/bin"}}, CreatedAt: now, FinishedAt: now,
	}
	if change != nil {
		change(&b)
	}
	if err := c.Templates.Records.CreateTemplate(t.Context(), types.Template{
		ID: types.TemplateID("template" + name), Kind: types.TemplateBuilt, Names: []string{name}, CreatedAt: now, UpdatedAt: now,
		Tags: map[string]types.Tag{"default": {BuildID: b.ID, At: now}}, Builds: []types.Build{b},
	}); err != nil {
		t.Fatal(err)
	}
}

// TestUpgradeRepairsVersion01BuildConfig upgrades a server whose templates have another image's configuration.
func TestUpgradeRepairsVersion01BuildConfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		oldBuild(t, c, "a", nil)
		oldBuild(t, c, "b", nil)
		oldBuild(t, c, "gone", nil)
		oldBuild(t, c, "steps", func(b *types.Build) {
			maps.Copy(b.Guest.Env, map[string]string{"PATH": "/opt:/bin", "URL": "https://secret-of-a@registry.test", "MODE": "one"})
		})
		oldBuild(t, c, "pulled", nil)
		oldBuild(t, c, "above", func(b *types.Build) { b.Sources = nil })
		oldBuild(t, c, "substitute", func(b *types.Build) { b.Sources = []string{"docker://e2bdev/base"} })
		says := func(source string, env map[string]string) *agentv1.DescribeImageResponse {
			return &agentv1.DescribeImageResponse{Config: &agentv1.ImageConfig{Source: source, Cmd: []string{source}}, Env: env}
		}
		ofA := says(sourceOfA, map[string]string{"TOKEN": "secret-of-a", "PATH": "/bin"})
		c.Node.SetDescription(servertest.BaseDigest, ofA)
		c.Node.SetDescription("registry.test/b:1", says("docker://registry.test/b:1", nil))
		c.Node.SetDescription("registry.test/steps:1", says("docker://registry.test/steps:1", map[string]string{"PATH": "/bin", "OWN": "1"}))
		pulled := says("docker://registry.test/pulled:1", map[string]string{"MODE": "one"})
		pulled.StartCommand, pulled.ReadyCommand, pulled.Resources = "serve", "true", &agentv1.Resources{MilliCpu: 1000, MemoryBytes: 1 << 30}
		c.Node.SetDescription("registry.test/pulled:1", pulled)
		servertest.Run(t, c)
		servertest.Sleep(time.Minute)

		for name, want := range map[string]map[string]string{
			"a": ofA.GetEnv(), "b": nil, "gone": nil, "steps": {"PATH": "/opt:/bin", "OWN": "1", "MODE": "one"}, "above": ofA.GetEnv(),
			"substitute": ofA.GetEnv(),
		} {
			b := newest(t, c, name)
			if diff := cmp.Diff(want, b.Guest.Env); diff != "" || b.Config == nil {
				t.Errorf("%s: %+v, environment (-want +got):\n%s", name, b, diff)
			}
		}
		if b := newest(t, c, "b"); b.Source != "docker://registry.test/b:1" || b.Config.Cmd[0] != b.Source {
			t.Errorf("b is from %+v", b)
		}
		asked := c.Node.Requests() // the pulled template has a start command, so it is rebuilt now
		if len(asked) != 1 || asked[0].GetStartCommand() != "serve" || asked[0].GetBaseGuest().GetEnv()["MODE"] != "one" ||
			asked[0].GetResources().GetMilliCpu() != 1000 || asked[0].GetResources().GetDiskBytes() != 4<<30 {
			t.Errorf("build requests: %v", asked)
		}
		if got := outdated(t, c); len(got) != 2 || !strings.Contains(got[0], "template above may") || !strings.Contains(got[1], "template gone had") {
			t.Errorf("templates reported as outdated: %q", got)
		}
	})
}

func outdated(t *testing.T, c *servertest.Cluster) []string {
	t.Helper()
	events, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Type: "template_outdated"})
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, e := range events {
		out = append(out, e.Message)
	}
	slices.Sort(out)
	return out
}
