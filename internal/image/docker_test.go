package image

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

func TestBuildUpdatesOnlyTheDefaultDockerConfig(t *testing.T) {
	for before, want := range map[string]string{releasedDockerConfig: dockerConfig, "{}": "{}"} {
		root := tree.New(tree.DefaultLimits())
		if err := errors.Join(root.WriteFile(dockerFile, []byte(before), tree.Attr{}), nodeFiles{}.restore(root, Result{})); err != nil {
			t.Fatal(err)
		}
		if got, err := root.ReadFile(dockerFile, maxTextFile); err != nil || string(got) != want {
			t.Errorf("%s became %s, %v; want %s", before, got, err, want)
		}
	}
}
