package sandboxes

import (
	"cmp"
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func (tc templateCommands) templateInstall() *cobra.Command {
	var (
		req client.InstallTemplateRequest
		res resourceFlags
		env []string
	)
	c := &cobra.Command{
		Use:   "install [NAME...]",
		Short: "Build built-in templates, or list them",
		Long: "Build built-in templates for all projects. Without a name, list them.\n\n" +
			"If a template is already being built, the command follows that build. The name base adds Node.js,\n" +
			"npm, gcc and make to the default template. If `cloister status` lists base under older Debian, --force\n" +
			"builds it from the current release, without any changes of yours.",
		Example: "  cloister template install\n  cloister template install code-interpreter-v1 --with r,java",
		RunE: func(c *cobra.Command, names []string) (err error) {
			if len(names) == 0 {
				return tc.listBuiltin(c.Context())
			}
			if req.Resources, err = res.read(); err != nil {
				return err
			}
			if req.RunEnv, err = command.ParsePairs("variable", env); err != nil {
				return err
			}
			for _, name := range names {
				if err := tc.install(c.Context(), name, req); err != nil {
					return err
				}
			}
			return nil
		},
	}
	config.ListVar(c.Flags(), &req.Options, "with", "", "optional `parts` to include, such as r or java")
	c.Flags().BoolVar(&req.Force, "force", false, "install current packages, ignoring the cache")
	c.Flags().StringArrayVar(&env, "build-env", nil, "variable for the build, such as http_proxy, as `NAME=VALUE` (repeatable)")
	res.add(c, "from the recipe, or the server's setting")
	return c
}

func (tc templateCommands) install(ctx context.Context, name string, req client.InstallTemplateRequest) error {
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	started, err := cn.API.InstallTemplate(ctx, name, req)
	if err != nil {
		return cn.Check(err)
	}
	last, err := tc.followBuild(ctx, cn, started.BuildID)
	if err != nil {
		return err
	}
	return tc.printBuild(name, last)
}

func (tc templateCommands) listBuiltin(ctx context.Context) error {
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	list, err := cn.API.ListBuiltinTemplates(ctx)
	if err != nil {
		return cn.Check(err)
	}
	return tc.Print(list, func(w io.Writer) {
		command.Row(w, "NAME", "STATE", "OPTIONS", "DESCRIPTION")
		for _, t := range list {
			command.Row(w, t.Name, cmp.Or(t.State, "not installed"), cmp.Or(strings.Join(t.Options, ","), "-"), t.Description)
		}
	})
}
