package templates_test

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// A node of 0.6 would store the other modifiers as text.
func TestNewModifiersNeedANewNode(t *testing.T) {
	for _, tt := range []struct {
		step    recipe.Step
		refused bool
	}{
		{recipe.Step{Type: recipe.Env, Args: []string{"V", "${PYTHON_VERSION%.*}"}}, true},
		{recipe.Step{Type: recipe.WorkDir, Args: []string{"${HOME:-${APP-/app}}"}}, true},
		{recipe.Step{Type: recipe.Env, Args: []string{"V", "/x${PATH:+:$PATH}${HOME}-1"}}, false},
		{recipe.Step{Type: recipe.Run, Args: []string{"echo ${PYTHON_VERSION%.*}"}}, false},
	} {
		c, r := servertest.NewCluster(t, nil), servertest.RecipeFrom("a")
		c.Node.Level, r.Steps = 6, []recipe.Step{tt.step}
		c.Join(t, c.Node)
		_, _, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "x", Recipe: r})
		if errors.Is(err, errdefs.ErrUnavailable) != tt.refused || !tt.refused && err != nil {
			t.Errorf("%v: %v", tt.step, err)
		}
	}
}
