package builder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// perform executes a step and reports whether it may have changed files. after holds the settings that apply after the step.
func (r *run) perform(ctx context.Context, s recipe.Step, after types.GuestSettings, name string) (changed bool, err error) {
	switch s.Type {
	case recipe.Run:
		return true, r.performRun(ctx, s, name, nil)
	case recipe.RunMount:
		return true, r.performMounted(ctx, s, name)
	case recipe.Copy, recipe.CopyFrom, recipe.Unpack:
		return true, r.performCopy(ctx, s)
	case recipe.User:
		return r.agent.ensureUser(ctx, after.User)
	case recipe.WorkDir:
		return r.agent.makeDir(ctx, after.WorkDir, userOf(&after))
	}
	return false, errdefs.Invalidf("step type %.40q", s.Type)
}

// asRoot runs a command of the builder's own, and logs its output for a step.
func (r *run) asRoot(ctx context.Context, text string, g types.GuestSettings, name string) error {
	status, err := r.agent.run(ctx, command{text: text, guest: g, user: "root"}, func(_, line string) { r.bd.output("info", name, line) })
	if err == nil && status != statusOK {
		return errdefs.Invalidf("%s", status)
	}
	return err
}

func (r *run) performRun(ctx context.Context, s recipe.Step, name string, secrets map[string]string) error {
	c := command{text: s.Args[0], guest: r.guest}
	c.guest.Env = r.stepEnv()
	maps.Copy(c.guest.Env, secrets)
	if len(s.Args) > 1 {
		c.user = s.Args[1]
	}
	if r.asDocker() && r.spec.sdk { // ParseDockerfile has done this for other builds
		c.text = recipe.WithEchoOfSh(c.text)
	}
	if cmp.Or(c.user, userOf(&c.guest)) == recipe.DefaultUser { // the image's own users get its variables, as in Docker
		r.dropImageAccount(c.guest.Env)
	}
	status, err := r.agent.run(ctx, c, func(level, line string) { r.bd.output(level, name, line) })
	// Both messages match those of E2B's hosted service, which users search for.
	if err != nil {
		return fmt.Errorf("failed to run command '%s': command failed: %w", wire.Clip(s.Args[0], 500), err)
	}
	if status != statusOK {
		return errdefs.Invalidf("failed to run command '%s': %s", wire.Clip(s.Args[0], 500), status)
	}
	return nil
}

func (r *run) performCopy(ctx context.Context, s recipe.Step) error {
	// The client took the source path literally when it created the archive.
	q := url.Values{"user": {userOf(&r.guest)}, "workdir": {r.guest.WorkDir}, "src": {s.Args[0]}}
	for i, name := range []string{"", "dest", "owner", "mode"} {
		if i == 0 || i >= len(s.Args) || s.Args[i] == "" {
			continue
		}
		text, err := recipe.Expand(s.Args[i], r.guest)
		if err != nil {
			return err
		}
		q.Set(name, text)
	}
	if r.asDocker() && s.Type == recipe.Copy && !q.Has("owner") {
		q.Set("owner", "0:0")
	}
	if err := r.copyFiles(ctx, s, q); errors.Is(err, errdefs.ErrNotFound) { // a missing upload
		return err
	} else if err != nil {
		return fmt.Errorf("copy '%s' to '%s': %w", wire.Clip(s.Args[0], 200), wire.Clip(s.Args[1], 200), err)
	}
	return nil
}
