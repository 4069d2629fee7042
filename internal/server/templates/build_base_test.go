package templates_test

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// TestBuildFetchesItsBase builds on the only node that accepts work, which lacks the base template.
func TestBuildFetchesItsBase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		second := servertest.NewNode("bbbbbb")
		second.SetImages()
		c.Node.DiskPressure = "full"
		c.Join(t, c.Node)
		c.Join(t, second)
		servertest.Run(t, c)
		if _, _, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "app", Recipe: templates.Recipe{FromTemplate: "base"}}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if calls := second.Calls(); len(second.Requests()) != 1 || !slices.Equal(calls, []string{"Fetch " + servertest.BaseDigest}) {
			t.Errorf("%d builds after the calls %q; want one after a fetch of the base", len(second.Requests()), calls)
		}
	})
}
