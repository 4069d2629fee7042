package builder

import (
	"bytes"
	"context"
	"slices"

	"github.com/moby/sys/user"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

// asDocker reports whether the current stage is built in types.ImageModeDocker.
func (r *run) asDocker() bool { return r.mode == types.ImageModeDocker }

// omits reports whether a step is left out, because it only sets E2B's defaults.
func (r *run) omits(ctx context.Context, kind recipe.Implicit) (bool, error) {
	if !r.asDocker() || kind != recipe.ImplicitWithoutUser {
		return r.asDocker() && kind == recipe.AlwaysImplicit, nil
	}
	var passwd []byte
	read := func(t *tree.Tree) error {
		passwd, _ = t.ReadFile("/etc/passwd", maxPasswdBytes) // without the file, there is no account
		return nil
	}
	err := r.images.InspectLayers(ctx, r.layers, read)
	if passwd == nil { // no step has changed the file, or the layers have links to files of the base
		err = r.images.Inspect(ctx, r.base.Digest, read)
	}
	accounts, _ := user.ParsePasswd(bytes.NewReader(passwd))
	return !slices.ContainsFunc(accounts, func(u user.User) bool { return u.Name == recipe.DefaultUser }), err
}
