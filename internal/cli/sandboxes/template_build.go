package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// buildFlags are the flags of `template build`.
type buildFlags struct {
	req           client.CreateTemplateRequest
	res           resourceFlags
	context       string
	args, secrets []string
	target        string
	start, ready  string
	noWait        bool
}

const buildHelp = `Build a template from a Dockerfile.

The argument is a Dockerfile, or a directory that contains one and is the build context. A
.dockerignore next to the Dockerfile excludes files from the context.

Each RUN, COPY, ENV, WORKDIR and USER is a step that runs in a sandbox. Unchanged steps are cached.
Steps start as root in /. Unless the Dockerfile sets otherwise, the template's sandboxes run as
"user" in /home/user.

CMD and ENTRYPOINT become the start command, which runs during the build. Once the ready command
succeeds, its processes are checkpointed, and each sandbox starts with them running.

Without a start command, enabled services such as Docker and PostgreSQL are started and checkpointed.

Ignored with a warning: LABEL, EXPOSE, VOLUME, HEALTHCHECK, STOPSIGNAL, ONBUILD and MAINTAINER.`

const buildExample = `  cloister template build . --name app:v2 --tag latest --memory 1GiB
  cloister template build docker/Dockerfile --context . --name app --build-arg VERSION=3
  cloister template build web --name web --ready-cmd 'curl -sf http://127.0.0.1:8080'
  cloister template build . --name tools --from-template base`

func (tc templateCommands) templateBuild() *cobra.Command {
	f := &buildFlags{}
	c := &cobra.Command{
		Use:     "build [DIRECTORY|DOCKERFILE] --name NAME[:TAG]",
		Short:   "Build a template from a Dockerfile",
		Long:    buildHelp,
		Example: buildExample,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 1 || slices.Contains(args, "") {
				return &command.UsageError{Err: fmt.Errorf("template build: expected one directory or Dockerfile, got %s", command.Quoted(args))}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			at := "."
			if len(args) == 1 {
				at = args[0]
			}
			return tc.buildFrom(c, f, at)
		},
	}
	fl := c.Flags()
	fl.StringVarP(&f.req.Name, "name", "n", "", "template `name`, with an optional tag")
	fl.StringArrayVarP(&f.req.Tags, "tag", "t", nil, "additional `tag` for the build (repeatable)")
	fl.StringVar(&f.context, "context", "", "build context `directory` (default: the Dockerfile's directory)")
	fl.StringVar(&f.req.FromTemplate, "from-template", "", "base template to use instead of the FROM image")
	fl.StringArrayVar(&f.args, "build-arg", nil, "value of an ARG, as `NAME=VALUE` (repeatable)")
	fl.StringArrayVar(&f.secrets, "secret", nil, "secret for RUN --mount, as `id=NAME,src=FILE` or id=NAME,env=VARIABLE (repeatable)")
	fl.StringVar(&f.target, "target", "", "`stage` to build (default: the last)")
	servicesFlag(c, &f.req.Steps)
	fl.StringVar(&f.start, "start-cmd", "", "start `command`; empty for none (default: CMD and ENTRYPOINT)")
	fl.StringVar(&f.ready, "ready-cmd", "", "`command` that succeeds once the start command is ready (default: wait 20 s)")
	fl.BoolVar(&f.req.Force, "force", false, "run every step, ignoring the cache")
	engineFlag(c, &f.req.Engine, templateEngineHelp)
	bareFlag(c, &f.req.Bare)
	fl.BoolVar(&f.noWait, "no-wait", false, "print the build ID and return without waiting")
	f.res.add(c, "from the base template, or the server's setting")
	registryFlags(c, &f.req.Username, &f.req.Password)
	_ = c.RegisterFlagCompletionFunc("from-template", tc.Complete(0, TemplateNames)) // the flag is defined above
	return c
}

// servicesFlag adds --services, which becomes the last step.
func servicesFlag(c *cobra.Command, steps *[]client.BuildStep) {
	c.Flags().Func("services", "`mode` for starting enabled services: on, off, docker for Docker alone, systemd to run it as PID 1, or auto for only without a start command (default: auto)", func(mode string) error {
		if !slices.Contains([]string{recipe.ServicesAuto, recipe.ServicesDocker, recipe.ServicesOn, recipe.ServicesOff, recipe.ServicesSystemd}, mode) {
			return errors.New("expected auto, on, off, docker or systemd")
		}
		*steps = []client.BuildStep{{Type: recipe.Env, Args: []string{recipe.ServicesVariable, mode}}}
		return nil
	})
}

// buildFrom reads the Dockerfile, uploads its files, and starts the build.
func (tc templateCommands) buildFrom(c *cobra.Command, f *buildFlags, at string) (err error) {
	ctx := c.Context()
	if f.req.Name == "" {
		return &command.UsageError{Err: errors.New("template build: --name is required, such as --name app or --name app:v2")}
	}
	if f.req.Resources, err = f.res.read(); err != nil {
		return err
	}
	if f.req.Secrets, err = buildSecrets(f.secrets, tc.Environ); err != nil {
		return err
	}
	src, err := f.read(at)
	if err != nil {
		return err
	}
	defer func() { _ = src.context.Close() }() // read-only
	for _, w := range src.file.Warnings {
		_, _ = fmt.Fprintf(tc.Err, "warning: %s: %s\n", src.name, w)
	}
	f.req.Sources, f.req.RunEnv = src.file.Sources(), src.file.RunEnv
	f.req.StartCommand, f.req.ReadyCommand = src.file.StartCommand, f.ready
	if c.Flags().Changed("start-cmd") {
		f.req.StartCommand = f.start
	}
	if f.req.StartCommand != "" && f.ready == "" {
		f.req.ReadyCommand = recipe.DefaultReady
		_, _ = fmt.Fprintf(tc.Err, "warning: no --ready-cmd: the template is considered ready 20 s after the start command starts\n")
	}
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	steps, err := tc.sendFiles(ctx, cn, src)
	if err != nil {
		return err
	}
	f.req.Steps = slices.Concat(steps, f.req.Steps)
	return tc.startBuild(ctx, f.req, !f.noWait)
}

// buildSource is a parsed Dockerfile and its context.
type buildSource struct {
	name    string
	file    *recipe.Dockerfile
	context *recipe.Context
}

// read finds and reads the Dockerfile, and opens the context. Close the context after use.
func (f *buildFlags) read(at string) (*buildSource, error) {
	name, err := dockerfile(at)
	if err != nil {
		return nil, err
	}
	args, err := command.ParsePairs("build argument", f.args)
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(name) //nolint:gosec // the path comes from the user
	if err != nil {
		return nil, err // names the file
	}
	file, err := recipe.ParseDockerfile(text, recipe.Options{Args: args, Target: f.target, FromTemplate: f.req.FromTemplate != ""})
	if err != nil {
		return nil, &command.UsageError{Err: fmt.Errorf("%s: %w", name, err)}
	}
	dir := f.context
	if dir == "" {
		dir = filepath.Dir(name)
	}
	files, err := recipe.OpenContext(dir, name)
	if err != nil {
		return nil, &command.UsageError{Err: fmt.Errorf("build context: %w", err)}
	}
	return &buildSource{name, file, files}, nil
}

// dockerfile returns the Dockerfile for a file or directory argument.
func dockerfile(at string) (string, error) {
	info, err := os.Stat(at)
	if err != nil {
		return "", &command.UsageError{Err: fmt.Errorf("template build: %w; expected a Dockerfile or a directory that contains one", err)}
	}
	if !info.IsDir() {
		return at, nil
	}
	names := []string{"Dockerfile", "e2b.Dockerfile"}
	for _, n := range append([]string{"dockerfile"}, names...) { // Docker also accepts the lower-case name
		full := filepath.Join(at, n)
		if _, err := os.Stat(full); err == nil || !errors.Is(err, fs.ErrNotExist) {
			return full, err
		}
	}
	return "", &command.UsageError{Err: fmt.Errorf("template build: %s has no %s; pass the path of the file", at, strings.Join(names, " and no "))}
}

// startBuild starts a build. With wait, it streams the log until the build finishes.
func (tc templateCommands) startBuild(ctx context.Context, req client.CreateTemplateRequest, wait bool) error {
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	started, err := cn.API.CreateTemplate(ctx, req)
	if err != nil {
		return cn.Check(err)
	}
	if !wait {
		return tc.Print(started, func(w io.Writer) { command.Row(w, started.BuildID) })
	}
	last, err := tc.followBuild(ctx, cn, started.BuildID)
	if err != nil {
		return err
	}
	return tc.printBuild(strings.ToLower(strings.TrimSpace(req.Name)), last) // as the server normalizes it
}

// printBuild prints the result of a build, and returns an error if it failed.
func (tc templateCommands) printBuild(name string, b client.Build) error {
	if b.State == client.BuildFailed {
		if tc.Output != command.FormatTable {
			_ = tc.Print(b, nil) // the build error below takes priority
		}
		return fmt.Errorf("build template %s: %s", name, b.Error)
	}
	return tc.Print(b, func(w io.Writer) {
		text := fmt.Sprintf("template %s is ready: build %s", name, b.ID)
		if r := b.Result; r != nil {
			text += ", " + command.Size(r.ImageBytes)
			if r.Source != "" {
				text += " from " + r.Source
			}
			if r.CheckpointBytes > 0 {
				text += ", with a process checkpoint of " + command.Size(r.CheckpointBytes)
			}
		}
		command.Row(w, text)
	})
}

// cancelTimeout is the timeout for canceling a build.
const cancelTimeout = 10 * time.Second

// followBuild streams a build's log until it finishes. An interrupt cancels the build.
func (tc templateCommands) followBuild(ctx context.Context, cn *clientconn.Conn, id string) (client.Build, error) {
	show := command.NewProgress(tc.Err)
	defer show.End()
	var last client.Build
	for b, err := range cn.API.FollowBuild(ctx, id) {
		if err != nil {
			if ctx.Err() == nil {
				return last, cn.Check(err)
			}
			after, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
			defer cancel()
			if err := cn.API.CancelBuild(after, id); err != nil {
				show.Line(fmt.Sprintf("build %s is still running: %v", id, err))
			} else {
				show.Line("build " + id + " was cancelled")
			}
			return last, ctx.Err()
		}
		last = b
		showBuild(show, &b)
	}
	return last, nil
}

func showBuild(show *command.Progress, b *client.Build) {
	show.Update(stepName(b.Step), b.Progress)
	for _, e := range b.Entries {
		for line := range strings.Lines(e.Message) {
			show.Line(clientconn.Printable(strings.ReplaceAll(strings.TrimRight(line, " \t\r\n"), "\t", "    ")))
		}
	}
}

// stepName prefixes a step number with "step".
func stepName(step string) string {
	if _, err := strconv.Atoi(step); err == nil {
		return "step " + step
	}
	return step
}

func (tc templateCommands) templateFollow() *cobra.Command {
	return &cobra.Command{
		Use:   "follow BUILD",
		Short: "Stream a build's log until it finishes",
		Long: "Stream a build's log until it finishes.\n\n" +
			"Use this for builds started by `template build --no-wait` or by an SDK. An interrupt cancels the\n" +
			"build.",
		Example:           "  cloister template follow BUILD_ID",
		Args:              command.Exactly(1, "one build ID"),
		ValidArgsFunction: tc.Complete(1, buildIDs),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			last, err := tc.followBuild(c.Context(), cn, args[0])
			if err != nil {
				return err
			}
			return tc.printBuild(cmp.Or(last.TemplateID, "of build "+args[0]), last)
		},
	}
}

func (tc templateCommands) templateCancel() *cobra.Command {
	return &cobra.Command{
		Use:               "cancel BUILD",
		Short:             "Cancel a running build",
		Example:           "  cloister template cancel BUILD_ID",
		Args:              command.Exactly(1, "one build ID"),
		ValidArgsFunction: tc.Complete(1, buildIDs),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			return cn.Check(cn.API.CancelBuild(c.Context(), args[0]))
		},
	}
}

// buildIDs completes running and queued builds.
func buildIDs(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListTemplates(ctx)
	var out []string
	for _, t := range all {
		for _, b := range t.Builds {
			if b.State == client.BuildBuilding || b.State == client.BuildWaiting {
				out = append(out, b.ID+"\t"+clientconn.Printable(strings.Join(t.Names, ",")))
			}
		}
	}
	return out, err
}

// completeTags suggests a template, and then its tags.
func (tc templateCommands) completeTags(c *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
	if len(args) == 0 {
		return tc.Suggest(c.Context(), typed, TemplateNames), cobra.ShellCompDirectiveNoFileComp
	}
	return tc.Suggest(c.Context(), typed, func(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
		t, err := cn.API.GetTemplate(ctx, args[0])
		return slices.Sorted(maps.Keys(t.Tags)), err
	}), cobra.ShellCompDirectiveNoFileComp
}
