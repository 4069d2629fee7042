package image

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

func TestBuildUpdatesOnlyTheDefaultDockerConfig(t *testing.T) {
	old := releasedDockerConfigs()
	for _, c := range []struct{ before, file, want string }{
		{old[0], "/data", dockerConfig},
		{old[1], "/data", dockerConfig},
		{old[1], "/var/lib/docker/vfs/dir/layer/data", vfsDockerConfig},
		{`{"iptables": false}`, "/data", `{"iptables": false}`},
	} {
		root := tree.New(tree.DefaultLimits())
		err := errors.Join(root.WriteFile(dockerFile, []byte(c.before), tree.Attr{}), root.WriteFile(c.file, nil, tree.Attr{}), nodeFiles{}.restore(root, Result{}))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := root.ReadFile(dockerFile, maxTextFile); err != nil || string(got) != c.want {
			t.Errorf("%s beside %s became %s, %v; want %s", c.before, c.file, got, err, c.want)
		}
	}
}
