package e2e_test

import (
	"os"
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// registries starts a public and a private registry, each with a small image. It returns the environment variables with which the tests
// find them.
func registries(t *testing.T) []string {
	t.Helper()
	const password = "open-sesame"
	img, open, closed := tinyImage(t), registry.New(t, ""), registry.New(t, password)
	open.Push("tiny:latest", img)
	closed.Push("team/tiny:v1", img)
	return []string{"E2E_REGISTRY=" + open.Addr, "E2E_PRIVATE_REGISTRY=" + closed.Addr, "E2E_PRIVATE_PASSWORD=" + password}
}

// tinyImage returns a TinyTree image with a second layer, which hides a file of the first layer.
func tinyImage(t *testing.T) v1.Image {
	t.Helper()
	tree := harness.TinyTree(t)
	if err := os.WriteFile(filepath.Join(tree, "gone"), []byte("layer one\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	second := t.TempDir()
	for file, text := range map[string]string{".wh.gone": "", "from-image": "layer two\n"} {
		if err := os.WriteFile(filepath.Join(second, file), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return registry.Image(t, v1.Config{Env: []string{"PATH=/bin:/usr/bin", "FROM_IMAGE=yes"}, User: "nobody", WorkingDir: "/nowhere"}, tree, second)
}
