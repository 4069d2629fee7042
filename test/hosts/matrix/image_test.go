package matrix_test

import (
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// fromImageName starts the sandbox from an image name, unless the fixture has its own template.
func fromImageName() feature {
	const addr, image = "127.0.0.1:5000", client.ImagePrefix + "127.0.0.1:5000/probe:1"
	return feature{
		name: "image name",
		request: func(t *testing.T, s *subject) {
			t.Helper()
			if s.template != "" {
				return
			}
			s.request.TemplateID = image
			if _, err := s.api.GetTemplate(t.Context(), image); err == nil { // its registry is gone by now
				return
			}
			r := registry.New(t, "")
			r.Push("probe:1", registry.Image(t, v1.Config{Env: []string{"ORIGIN=" + image}}, harness.Tree(t, "testdata/probe")))
			r.Serve(s.cluster.Nodes[0].Listen(t.Context(), addr))
			if out, code := s.cluster.Server.CLI(t.Context(), "--project", project, "template", "pull", image); code != 0 {
				t.Fatalf("pull: exit code %d, %s", code, out)
			}
		},
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			if e == deleted || s.template != "" {
				return
			}
			if out, _ := s.cluster.Server.CLI(t.Context(), "--project", project, "sandbox", "exec", result.ID, "printf %s $ORIGIN"); out != image {
				t.Errorf("the image's variable is %q", out)
			}
		},
	}
}
