package projects_test

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store/storetest"
)

func TestOnlyNewProjectsDropSecretBuildVariables(t *testing.T) {
	c := servertest.NewCluster(t, nil) // its store has a template, like that of an earlier version
	want := func(name, value string) {
		t.Helper()
		c.Restart(t, nil)
		if got := c.Cluster.Defaults.Of(types.ParseProject(name)).BuildEnv; got != value {
			t.Errorf("project %s retains %q, want %q", name, got, value)
		}
	}
	want("default", "")
	if _, err := c.Projects.Create(t.Context(), "evals", "", ""); err != nil {
		t.Fatal(err)
	}
	want("evals", types.BuildEnvNonSecret)
	c.Join(t, c.Node)
	if _, err := c.Projects.SetDefaults(t.Context(), "evals", projects.DefaultsChange{BuildEnv: new(types.BuildEnvAll)}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Projects.Create(t.Context(), "evals", "", ""); err == nil {
		t.Error("the project was created twice")
	}
	want("evals", types.BuildEnvAll)
	c.Records = storetest.Open(t)
	want("default", types.BuildEnvNonSecret)
}
