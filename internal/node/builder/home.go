package builder

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"path"

	"github.com/moby/sys/user"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

const maxPasswdBytes = 1 << 20

// dropImageAccount deletes the variables with which the base image describes its own user, unless a step has changed them.
func (r *run) dropImageAccount(env map[string]string) {
	for _, name := range types.AccountVariables() {
		if value, ok := r.imageEnv[name]; ok && env[name] == value {
			delete(env, name)
		}
	}
}

// dropAccount deletes the variables that would give every user the home or the name of one account. The guest agent sets them for each user.
func (r *run) dropAccount(ctx context.Context, digest string) error {
	env := maps.Clone(r.guest.Env)
	r.guest.Env = env
	if r.dropImageAccount(env); env["HOME"] == "" || r.asDocker() {
		return nil
	}
	return r.images.Inspect(ctx, digest, func(t *tree.Tree) error {
		passwd, _ := t.ReadFile("/etc/passwd", maxPasswdBytes) // without the file, no directory is a home
		owners, _ := user.ParsePasswdFilter(bytes.NewReader(passwd), func(u user.User) bool { return path.Clean(u.Home) == path.Clean(env["HOME"]) })
		if len(owners) > 0 {
			r.bd.info(stepFinalize, fmt.Sprintf("HOME=%s applies only to its account: other users get their own home", env["HOME"]))
			delete(env, "HOME")
		}
		return nil
	})
}
