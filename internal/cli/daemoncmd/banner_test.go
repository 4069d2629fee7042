package daemoncmd

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
)

func TestBannerListsProblems(t *testing.T) {
	for _, r := range []daemon.Ready{{Sandbox: "i1"}, {Servers: 3}, {NoTemplate: "offline"}, {Member: &client.Membership{Role: "node"}}} {
		r.Problems = []client.HostProblem{{Detail: "the cause", Remedy: "the remedy"}}
		var out strings.Builder
		(commands{&command.App{Out: &out}}).banner(&r)
		if got := out.String(); !strings.Contains(got, "the cause") || !strings.Contains(got, "the remedy") || strings.Contains(got, "is ready") {
			t.Errorf("got:\n%s", got)
		}
	}
}

func TestBannerReportsUnfinishedTemplate(t *testing.T) {
	for template, want := range map[string]bool{"base": true, "": false} {
		var out strings.Builder
		(commands{&command.App{Out: &out}}).banner(&daemon.Ready{Sandbox: "i1", AddingToolsTo: template})
		if got := out.String(); strings.Contains(got, "is still getting Node.js") != want {
			t.Errorf("template %q:\n%s", template, got)
		}
	}
}
