package templates_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// TestRejectedBuildIsMarkedFailed checks that a rejected build is marked as failed. Otherwise creates would be told to retry forever.
func TestRejectedBuildIsMarkedFailed(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.Run(t, c)
	failed := func(name, says string, err error) {
		t.Helper()
		if got := newest(t, c, name); err == nil || got.State != types.BuildFailed || !strings.Contains(got.Error, says) {
			t.Errorf("%s: %v, and the build is %s: %q", name, err, got.State, got.Error)
		}
	}
	typo := templates.Recipe{FromTemplate: "typo"}
	_, _, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "at-once", Recipe: typo})
	failed("at-once", "typo", err)

	hash := strings.Repeat("a", 64)
	unsent := servertest.RecipeFrom("a")
	unsent.Steps = []recipe.Step{{Type: recipe.Copy, Args: []string{"a", "/a", "", ""}, FilesHash: hash}}
	_, _, err = c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "unsent", Recipe: unsent})
	failed("unsent", "", err)

	_, b, err := c.Templates.AnnounceBuild(t.Context(), templates.BuildSpec{Name: "announced"})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.Templates.StartBuild(t.Context(), "announced", b.ID, unsent); err == nil || newest(t, c, "announced").State != types.BuildWaiting {
		t.Errorf("%v; want a build that waits for the files, which may still be sent", err)
	}
	if _, _, err = c.Templates.StartBuild(t.Context(), "announced", b.ID, typo); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
	failed("announced", "typo", err)
	_, _, err = c.Templates.StartBuild(t.Context(), "announced", b.ID, typo)
	if errors.Is(err, errdefs.ErrConflict) || !strings.Contains(fmt.Sprint(err), "typo") {
		t.Errorf("a retry got %v, want the cause", err)
	}
}
