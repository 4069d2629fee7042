package sandboxes

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (tc templateCommands) templateCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "template",
		Aliases: []string{"tpl"},
		Short:   "Manage sandbox templates",
		Example: "  cloister template build . --name app\n" +
			"  cloister sandbox create --template app",
	}, tc.templateList(), tc.templateShow(), tc.templateBuild(), tc.templateCreate(), tc.templateInstall(), tc.templateUpdateAgent(), tc.templateFollow(), tc.templateCancel(), tc.templatePull(),
		tc.templatePush(), tc.templateTag(), tc.templateUntag(), tc.templatePlacement(), tc.templateSelector(), tc.templateIdle(), tc.templateCheckpointEvery(), tc.templateEngine(), tc.templateSetEgress(), tc.templatePublic("publish", true),
		tc.templatePublic("unpublish", false), tc.templateRemove())
}

// kindSnapshot is the kind of template that a snapshot is.
const kindSnapshot = "snapshot"

func (tc templateCommands) templateList() *cobra.Command {
	var all bool
	c := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List templates",
		Long:    "List templates.\n\nSIZE is that of the whole image. ADDED is the part that its node did not share with earlier images.",
		Example: "  cloister template ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			list, err := cn.API.ListTemplates(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			if !all {
				list = slices.DeleteFunc(list, func(t client.Template) bool { return t.Kind == kindSnapshot })
			}
			return tc.Print(list, func(w io.Writer) { templateTable(w, list) })
		},
	}
	c.Flags().BoolVar(&all, "all", false, "include snapshots")
	return c
}

func templateTable(w io.Writer, list []client.Template) {
	expires := slices.ContainsFunc(list, func(t client.Template) bool { return !t.DeleteAt.IsZero() })
	head := withExpires(expires, "EXPIRES", "NAME", "ID", "STATE", "CPU", "MEMORY", "DISK", "SIZE", "ADDED", "PROCESSES", "TAGS", "UPDATED", "ERROR")
	if slices.ContainsFunc(list, func(t client.Template) bool { return current(t).Resources.GPUs > 0 }) {
		head = append(head, "GPUS")
	}
	command.ProjectRows(w, head, list, func(t client.Template) string { return t.Project }, func(t client.Template) []string {
		b := current(t)
		cells := withExpires(expires, command.In(t.DeleteAt),
			command.OrDash(strings.Join(t.Names, ",")), t.ID, command.OrDash(b.State), command.CPUs(b.Resources.MilliCPU), command.SizeOrDash(b.Resources.MemoryBytes),
			command.SizeOrDash(b.Resources.DiskBytes), command.SizeOrDash(b.ImageBytes), command.SizeOrDash(b.AddedBytes), command.SizeOrDash(b.CheckpointBytes),
			command.OrDash(strings.Join(slices.Sorted(maps.Keys(t.Tags)), ",")), command.Ago(t.UpdatedAt), command.OrDash(newestError(t)),
		)
		return append(cells, strconv.FormatInt(b.Resources.GPUs, 10))[:len(head)]
	})
}

// current returns the build with the default tag, else the newest build, else the zero value.
func current(t client.Template) client.TemplateBuild {
	tag := t.Tags["default"]
	if i := slices.IndexFunc(t.Builds, func(b client.TemplateBuild) bool { return b.ID == tag.BuildID }); i >= 0 {
		return t.Builds[i]
	}
	if len(t.Builds) > 0 {
		return t.Builds[0]
	}
	return client.TemplateBuild{}
}

// newestError returns the newest build's error, truncated. `template show` prints all of it.
func newestError(t client.Template) string {
	const limit = 100
	if len(t.Builds) == 0 {
		return ""
	}
	text := []rune(command.OneLine(t.Builds[0].Error))
	if len(text) > limit {
		return string(text[:limit]) + "..."
	}
	return string(text)
}

func (tc templateCommands) templateShow() *cobra.Command {
	return &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a template with its tags and builds",
		Example:           "  cloister template show base",
		Args:              command.Exactly(1, "one template name or ID"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			t, err := cn.API.GetTemplate(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return tc.Print(t, func(w io.Writer) { templateDetail(w, t) })
		},
	}
}

func templateDetail(w io.Writer, t client.Template) {
	b := current(t)
	command.Row(w, "name", command.OrDash(strings.Join(t.Names, ", ")))
	command.Row(w, "id", t.ID)
	command.Row(w, "kind", t.Kind)
	command.Row(w, "public", strconv.FormatBool(t.Public))
	expiresRow(w, t.DeleteAt)
	if t.SourceSandbox != "" {
		command.Row(w, "source sandbox", t.SourceSandbox)
	}
	command.Row(w, "cpus", command.CPUs(b.Resources.MilliCPU))
	command.Row(w, "memory", command.SizeOrDash(b.Resources.MemoryBytes))
	command.Row(w, "disk", command.SizeOrDash(b.Resources.DiskBytes))
	command.GPURow(w, b.Resources)
	command.Row(w, "user", command.OrDash(b.Guest.User))
	command.Row(w, "directory", command.OrDash(b.Guest.WorkDir))
	command.Row(w, "environment", command.Pairs(b.Guest.Env))
	command.Row(w, "start command", command.OrDash(b.StartCommand))
	command.Row(w, "ready command", command.OrDash(b.ReadyCommand))
	command.EgressRows(w, t.Egress)
	for _, tag := range slices.Sorted(maps.Keys(t.Tags)) {
		command.Row(w, "tag "+tag, fmt.Sprintf("build %s, %s", t.Tags[tag].BuildID, command.Ago(t.Tags[tag].At)))
	}
	for _, b := range t.Builds {
		text := fmt.Sprintf("%s, %s, image %s", b.State, command.Ago(cmp.Or(b.FinishedAt, b.CreatedAt)), command.SizeOrDash(b.ImageBytes))
		if b.Checkpoint != "" {
			text += fmt.Sprintf(", %s %s", b.Checkpoint, command.Size(b.CheckpointBytes))
		}
		if b.Source != "" {
			text += ", from " + b.Source
		}
		if b.Error != "" {
			text += ": " + b.Error
		}
		command.Row(w, "build "+b.ID, text)
	}
}

// resourceFlags set the size of a template's sandboxes.
type resourceFlags struct {
	cpu          float64
	memory, disk string
	gpus         client.Resources
}

func (f *resourceFlags) add(c *cobra.Command, otherwise string) {
	command.CPUVar(c.Flags(), &f.cpu, "number of CPUs per sandbox (default: "+otherwise+")")
	c.Flags().StringVar(&f.memory, "memory", "", "memory per sandbox, such as 1GiB (default: "+otherwise+")")
	c.Flags().StringVar(&f.disk, "disk", "", "disk size per sandbox, such as 20GiB (default: "+otherwise+")")
	command.GPUVars(c.Flags(), &f.gpus, otherwise)
}

func (f *resourceFlags) read() (r client.Resources, err error) {
	if f.cpu < 0 {
		return r, &command.UsageError{Err: fmt.Errorf("cpu %g: must be a number of CPUs, such as 2 or 0.5", f.cpu)}
	}
	r = f.gpus
	r.MilliCPU = int64(f.cpu * 1000)
	if r.MemoryBytes, err = command.ParseSize("memory", f.memory); err != nil {
		return r, err
	}
	r.DiskBytes, err = command.ParseSize("disk", f.disk)
	return r, err
}

// registryFlags adds the flags for registry credentials.
func registryFlags(c *cobra.Command, user, password *string) {
	c.Flags().StringVar(user, "registry-username", "", "registry user `name`")
	c.Flags().StringVar(password, "registry-password", "", "registry `password` or token")
	c.Flags().Func("registry-password-file", "read the registry password from a `file`, to keep it out of the shell history", func(file string) (err error) {
		*password, err = config.ReadSecret(file)
		return err
	})
}

func (tc templateCommands) templateCreate() *cobra.Command {
	var req client.CreateTemplateRequest
	var res resourceFlags
	c := &cobra.Command{
		Use:   "create NAME --from SOURCE",
		Short: "Create or rebuild a template from an image",
		Long: "Create or rebuild a template from an image.\n\n" +
			"SOURCE is a registry reference (python:3.13), oci:PATH, docker-archive:PATH, dir:PATH or\n" +
			"debian:SUITE. PATH is on the daemon's host. With several sources, the first that works is used. To\n" +
			"build from a Dockerfile, use `template build`.",
		Example: "  cloister template create tools --from registry.example.org/tools:1 --memory 1GiB",
		Args:    command.Exactly(1, "one template name"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if len(req.Sources) == 0 {
				return &command.UsageError{Err: fmt.Errorf("template create %s: at least one --from is required", args[0])}
			}
			req.Name = args[0]
			if req.Resources, err = res.read(); err != nil {
				return err
			}
			return tc.startBuild(c.Context(), req, true)
		},
	}
	c.Flags().StringArrayVar(&req.Sources, "from", nil, "`source` of the root file system (repeatable, tried in order)")
	engineFlag(c, &req.Engine, templateEngineHelp)
	bareFlag(c, &req.Bare)
	servicesFlag(c, &req.Steps)
	registryFlags(c, &req.Username, &req.Password)
	res.add(c, "the server's setting")
	return c
}

const templateEngineHelp = "`ENGINE` for the template's sandboxes: gvisor, qemu for VMs, or container for trusted work (default: unchanged, or from the project)"

func bareFlag(c *cobra.Command, bare *bool) {
	c.Flags().BoolVar(bare, "bare", false, "do not add sudo, CA certificates, git and other tools to an image that lacks them")
}

func (tc templateCommands) templatePull() *cobra.Command {
	var file string
	var parallel int
	var req client.CreateTemplateRequest
	var res resourceFlags
	c := &cobra.Command{
		Use:   "pull [SOURCE...] [--name NAME | --file FILE]",
		Short: "Import a template, or fetch images in advance",
		Long: "Import a template that `template push` exported, from this or another cluster.\n\n" +
			"SOURCE is a registry reference (registry.example.org/app:1), oci:PATH or docker-archive:PATH. PATH\n" +
			"is on the daemon's host.\n\n" +
			"docker://IMAGE without flags fetches or updates the cached image that `sandbox create --image` uses.\n" +
			"Several images, or a file of them, need no prefix. The command continues after a failure, and a\n" +
			"second run pulls only what is missing or has changed.",
		Example: "  cloister template pull registry.example.org/app:1 --name app\n  cloister template pull docker://python:3.13\n" +
			"  cloister template pull --file images.txt",
		Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) (err error) {
			plain := req.Name+req.Username+req.Password == "" && res == (resourceFlags{})
			switch many := len(args) > 1 || file != ""; {
			case many && !plain:
				return &command.UsageError{Err: errors.New("template pull: a name, a size and credentials apply to only one source; `secret create --registry` stores credentials")}
			case many:
				return tc.pullSet(c.Context(), args, file, parallel)
			case len(args) == 0:
				return &command.UsageError{Err: errors.New("template pull needs one source, several images or --file")}
			case plain && imagename.Has(args[0]):
				return tc.refreshImage(c.Context(), args[0])
			}
			if req.Name == "" {
				return &command.UsageError{Err: fmt.Errorf("template pull %s: --name is required, except for docker://IMAGE without flags", args[0])}
			}
			req.Sources = args
			if req.Resources, err = res.read(); err != nil {
				return err
			}
			return tc.startBuild(c.Context(), req, true)
		},
	}
	c.Flags().StringVar(&req.Name, "name", "", "template `name`, with an optional tag")
	c.Flags().StringVarP(&file, "file", "f", "", "read image names from a `file`, one on each line, or from standard input with -")
	c.Flags().IntVar(&parallel, "parallel", 4, "`number` of images to pull at a time")
	registryFlags(c, &req.Username, &req.Password)
	res.add(c, "as pushed, or the server's setting")
	return c
}

func (tc templateCommands) templatePush() *cobra.Command {
	var req client.PushTemplateRequest
	c := &cobra.Command{
		Use:   "push NAME[:TAG] DESTINATION",
		Short: "Export a template to a registry or archive",
		Long: "Export a template to a registry or archive.\n\n" +
			"DESTINATION is a registry reference (registry.example.org/app:1), oci:PATH or docker-archive:PATH.\n" +
			"PATH is on the daemon's host. Import the template with `template pull`.",
		Example:           "  cloister template push app:v2 registry.example.org/app:2\n  cloister template push app oci:/var/tmp/app",
		Args:              command.Exactly(2, "a template and a destination"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			req.Destination = args[1]
			started, err := cn.API.PushTemplate(c.Context(), args[0], req)
			if err != nil {
				return cn.Check(err)
			}
			last, err := tc.followBuild(c.Context(), cn, started.BuildID)
			if err != nil {
				return err
			}
			if last.State == client.BuildFailed {
				return fmt.Errorf("push template %s to %s: %s", args[0], args[1], last.Error)
			}
			return tc.Print(last, func(w io.Writer) { command.Row(w, fmt.Sprintf("pushed template %s to %s", args[0], args[1])) })
		},
	}
	registryFlags(c, &req.Username, &req.Password)
	return c
}

func (tc templateCommands) templateRemove() *cobra.Command {
	return &cobra.Command{
		Use:               "rm NAME...",
		Short:             "Delete templates",
		Long:              "Delete templates and free the data that no other template uses.",
		Example:           "  cloister template rm app",
		Args:              command.OneOrMore("template names or IDs"),
		ValidArgsFunction: tc.Complete(0, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 1 { // a single name keeps the output of earlier versions
				return tc.Each(c.Context(), args, func(cn *clientconn.Conn, name string) error { return cn.API.DeleteTemplate(c.Context(), name) })
			}
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			if err := cn.API.DeleteTemplate(c.Context(), args[0]); err != nil {
				return cn.Check(err)
			}
			return tc.Print(map[string]string{"removed": args[0]}, func(io.Writer) {})
		},
	}
}
