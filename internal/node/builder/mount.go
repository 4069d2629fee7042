package builder

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"slices"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

//go:embed mount.sh
var mountFunctions string

// mountPlan is what a RUN step needs for its mounts.
type mountPlan struct {
	attach, detach string            // shell commands
	files          map[string]string // the variables from which attach writes secret files
	env            map[string]string // the step's secret variables
	caches         []string          // their IDs
}

// performMounted runs a command with mounts. Secrets are only in memory, and are gone before the step's layer is saved.
func (r *run) performMounted(ctx context.Context, s recipe.Step, name string) error {
	mounts, err := s.Mounts()
	if err != nil {
		return err
	}
	p := mountPlan{files: map[string]string{}, env: map[string]string{}}
	for i, m := range mounts {
		if m.Target, err = recipe.Expand(m.Target, r.guest); err != nil {
			return err
		}
		if m.Target != "" {
			m.Target = recipe.Resolve(m.Target, r.guest)
		}
		if err := p.add(strconv.Itoa(i), m, r.spec.secrets); err != nil {
			return err
		}
	}
	if p.attach == "" {
		return r.performRun(ctx, s, name, p.env)
	}
	prelude := recipe.UseSystemPath + "dir=" + recipe.MountDir + "\n" + mountFunctions
	if !slices.ContainsFunc(mounts, func(m recipe.Mount) bool { return m.Type == recipe.MountBind || m.Type == recipe.MountSecret }) {
		prelude += "command -v mount >/dev/null || exit 0\n" // the step also works without its caches
	}
	if err := r.restoreCaches(ctx, p.caches, name); err != nil {
		return err
	}
	if err := r.asRoot(ctx, prelude+"begin\n"+p.attach, types.GuestSettings{Env: p.files, WorkDir: "/"}, name); err != nil {
		return fmt.Errorf("set up the step's mounts: %w", err)
	}
	failed := r.performRun(ctx, s, name, p.env)
	if err := r.asRoot(ctx, prelude+p.detach+"end", types.GuestSettings{WorkDir: "/"}, name); err != nil {
		return cmp.Or(failed, fmt.Errorf("remove the step's mounts: %w", err))
	}
	return cmp.Or(failed, r.saveCaches(ctx, p.caches, name)) // the next attempt can use what a failed step has downloaded
}

func (p *mountPlan) add(id string, m recipe.Mount, secrets map[string]string) error {
	source, create := "$memory/"+id, "mkdir -p"
	switch m.Type {
	case recipe.MountBind:
		source, create = recipe.Quote(m.Source), ""
	case recipe.MountCache:
		source = cacheDir(m.Source)
		if !slices.Contains(p.caches, m.Source) {
			p.caches = append(p.caches, m.Source)
		}
	case recipe.MountSecret:
		value, ok := secrets[m.Source]
		switch {
		case !ok && m.Required:
			return errdefs.Invalidf("the step requires the secret %q: pass it with --secret id=%[1]s,src=FILE", m.Source)
		case !ok:
			return nil
		case m.Env != "":
			p.env[m.Env] = value
		}
		p.files["SECRET_"+id], create = value, `printf %s "$SECRET_`+id+`" >`
	}
	if m.Target == "" {
		return nil
	}
	if create != "" {
		p.attach += fmt.Sprintf("%s %s; chown %d:%d %[2]s; chmod %[5]o %[2]s\n", create, source, m.UID, m.GID, m.Mode)
	}
	args := id + " " + recipe.Quote(m.Target)
	p.attach += "attach " + args + " " + source + "\n"
	p.detach = "detach " + args + "\n" + p.detach
	return nil
}
