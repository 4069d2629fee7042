package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (sc sandboxCommands) sandboxCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "sandbox",
		Aliases: []string{"sbx"},
		Short:   "Manage sandboxes",
		Example: "  cloister sandbox create\n" +
			"  cloister sandbox exec inx8o7vmx4f993ay4qv0 -- python3 -V\n" +
			"  cloister sandbox kill inx8o7vmx4f993ay4qv0",
	}, sc.sandboxList(), sc.sandboxShow(), sc.sandboxCreate(), sc.guestCommands().Exec(), sc.guestCommands().Shell(), sc.guestCommands().Copy(),
		sc.sandboxSSH(), sc.sandboxForward(), sc.sandboxConnect(),
		sc.sandboxLogs(), sc.sandboxEgress(), sc.sandboxSetEgress(), sc.sandboxMount(), sc.sandboxUnmount(), sc.sandboxPorts(), sc.sandboxTimeout(), sc.sandboxPause(), sc.sandboxResume(),
		sc.sandboxRestart(), sc.sandboxSnapshot(), sc.sandboxFork(), sc.sandboxRollback(), sc.sandboxRecover(), sc.sandboxCheckpointEvery(),
		sc.sandboxRotateToken(), sc.sandboxKill())
}

func (sc sandboxCommands) sandboxList() *cobra.Command {
	var filter filterFlags
	c := &cobra.Command{
		Use:        "ls",
		Aliases:    []string{"list"},
		SuggestFor: []string{"ps"},
		Short:      "List sandboxes, newest first",
		Example: "  cloister sandbox ls\n" +
			"  cloister sandbox ls --state paused -m user=ada",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := filter.list(c.Context(), cn, "")
			if err != nil {
				return err
			}
			return sc.Print(all, func(w io.Writer) { sandboxTable(w, all, command.NodesOf(c.Context(), cn)) })
		},
	}
	filter.add(c)
	return c
}

// listSandboxes returns all sandboxes that match the filter.
func listSandboxes(ctx context.Context, cn *clientconn.Conn, filter client.ListSandboxesOptions) ([]client.Sandbox, error) {
	filter.Limit = 1000
	all := []client.Sandbox{}
	for s, err := range cn.API.AllSandboxes(ctx, filter) {
		if err != nil {
			return nil, cn.Check(err)
		}
		all = append(all, s)
	}
	return all, nil
}

func sandboxTable(w io.Writer, all []client.Sandbox, nodes command.NodesByID) {
	head := []string{"ID", "TEMPLATE", "STATE", "CPU", "MEMORY", "STARTED", "EXPIRES", "NODE", "METADATA"}
	engines := slices.ContainsFunc(all, func(s client.Sandbox) bool { return s.Engine != "" })
	if engines {
		head = append(head, "ENGINE")
	}
	gpus := slices.ContainsFunc(all, func(s client.Sandbox) bool { return s.Resources.GPUs > 0 })
	if gpus {
		head = append(head, "GPUS")
	}
	causes := slices.ContainsFunc(all, func(s client.Sandbox) bool { return causeText(&s) != "" && causeText(&s) != "request" })
	if causes {
		head = append(head, "CAUSE")
	}
	command.ProjectRows(w, head, all, func(s client.Sandbox) string { return s.Project }, func(s client.Sandbox) []string {
		cells := []string{s.ID, s.Template, s.State, command.CPUs(s.Resources.MilliCPU), command.Size(s.Resources.MemoryBytes), command.Ago(s.StartedAt), formatDeadline(s), nodes.Of(s.NodeID), command.Pairs(s.Metadata)}
		if engines {
			cells = append(cells, engineText(&s))
		}
		if gpus {
			cells = append(cells, strconv.FormatInt(s.Resources.GPUs, 10))
		}
		if causes {
			cells = append(cells, command.OrDash(causeText(&s)))
		}
		return cells
	})
}

// engineText names a sandbox's engine, and marks emulation.
func engineText(s *client.Sandbox) string {
	if s.Isolation == client.IsolationEmulatedVM {
		return s.Engine + " (emulated)"
	}
	return cmp.Or(s.Engine, "gvisor")
}

// Sandbox states that the commands distinguish.
const (
	stateRunning = "running"
	statePaused  = "paused"
)

// formatDeadline formats the time at which a sandbox is killed or paused.
func formatDeadline(s client.Sandbox) string {
	switch {
	case !s.DeleteAt.IsZero():
		return command.In(s.DeleteAt)
	case s.State != stateRunning, s.Frozen:
		return "-"
	case s.AutoPause && !s.EndAt.IsZero():
		return "pauses " + command.In(s.EndAt)
	}
	return command.In(s.EndAt)
}

func sandboxDetail(w io.Writer, s client.Sandbox, nodes command.NodesByID) {
	command.Row(w, "id", s.ID)
	command.Row(w, "template", fmt.Sprintf("%s (%s)", s.Template, s.TemplateID))
	if s.Project != command.DefaultProject && s.Project != "" {
		command.Row(w, "project", s.Project)
	}
	command.Row(w, "state", s.State)
	if s.Cause != "" {
		command.Row(w, "cause", causeText(&s))
	}
	if s.Reason != "" {
		command.Row(w, "reason", s.Reason)
	}
	command.Row(w, "node", nodes.WithID(s.NodeID))
	command.Row(w, "cpus", command.CPUs(s.Resources.MilliCPU))
	command.Row(w, "memory", command.Size(s.Resources.MemoryBytes))
	command.Row(w, "disk", command.Size(s.Resources.DiskBytes))
	command.GPURow(w, s.Resources)
	command.Row(w, "started", s.StartedAt.Local().Format(time.DateTime)+" ("+command.Ago(s.StartedAt)+")")
	switch {
	case s.State == statePaused:
		command.Row(w, "paused", s.PausedAt.Local().Format(time.DateTime)+" ("+command.Ago(s.PausedAt)+")")
		command.Row(w, "checkpoint", fmt.Sprintf("%s, %s on disk", s.PausedKind, command.Size(s.PausedBytes)))
	case s.EndedAt.IsZero():
		command.Row(w, "ends", formatDeadline(s))
	default:
		command.Row(w, "ended", s.EndedAt.Local().Format(time.DateTime)+" ("+command.Ago(s.EndedAt)+")")
	}
	expiresRow(w, s.DeleteAt)
	recoveryRows(w, &s)
	egressRows(w, &s)
	command.Row(w, "engine", cmp.Or(s.Engine, "gvisor"))
	if s.Isolation == client.IsolationEmulatedVM {
		command.Row(w, "warning", command.EmulationWarning)
	}
	for _, v := range s.Volumes {
		command.Row(w, "volume", mountText(v))
	}
	if s.NetworkAddress != "" {
		command.Row(w, "network", s.Metadata[keyNetwork]+", as "+s.NetworkAddress)
	}
	command.Row(w, "metadata", command.Pairs(s.Metadata))
}

// createFlags are the flags of `sandbox create`.
type createFlags struct {
	template      string
	image         string
	metadata, env []string
	volumes       []string
	network, name string
	engine        string
	timeout       time.Duration
	cpu           float64
	memory, disk  string
	gpus          client.Resources
	egress        egressFlags
	autoPause     bool
	autoPauseKind string
	autoResume    bool
	idle          bool
	every         string
}

func (f *createFlags) add(c *cobra.Command, timeout time.Duration) {
	fl := c.Flags()
	fl.StringVarP(&f.template, "template", "t", "", "template `name` or ID (default: the server's default template)")
	fl.Func("image", "start from this `IMAGE` in a registry instead of a template, such as python:3.13", func(text string) error {
		image, err := imagename.Parse(text)
		f.image = image.String()
		return err
	})
	c.MarkFlagsMutuallyExclusive("template", "image")
	fl.StringArrayVarP(&f.metadata, "metadata", "m", nil, "metadata, as `KEY=VALUE` (repeatable)")
	fl.StringArrayVarP(&f.env, "env", "e", nil, "environment variable, as `KEY=VALUE` (repeatable)")
	fl.StringArrayVar(&f.volumes, "volume", nil, "mount a volume, as `NAME:PATH`, or NAME:PATH:ro for read-only; NAME/DIR mounts a subpath (repeatable)")
	fl.StringVar(&f.network, "network", "", "private `network` to join")
	fl.StringVar(&f.name, "name", "", "DNS `NAME` in the network, in addition to the ID")
	engineFlag(c, &f.engine, "sandbox `ENGINE`: gvisor, qemu for a VM, or container for trusted work (default: from the template, project or cluster)")
	config.DurationVar(fl, &f.timeout, "timeout", timeout, "kill the sandbox after this long; 0 means never")
	command.CPUVar(fl, &f.cpu, "number of CPUs (default: from the template)")
	fl.StringVar(&f.memory, "memory", "", "memory size, such as 1GiB (default: from the template)")
	fl.StringVar(&f.disk, "disk", "", "disk size, such as 20GiB (default: from the template)")
	command.GPUVars(fl, &f.gpus, "from the template")
	f.egress.add(c)
	fl.BoolVar(&f.autoPause, "auto-pause", false, "pause the sandbox on timeout instead of killing it")
	fl.BoolVar(&f.autoResume, "auto-resume", false, "resume the paused sandbox when a request arrives")
	fl.BoolVar(&f.idle, "idle", false, "count the timeout from the last activity: requests, commands, terminals and CPU use")
	fl.StringVar(&f.every, "checkpoint-every", "", "save a recovery point at this `INTERVAL`, such as 5m, or off (default: from the template or project)")
	fl.StringVar(&f.autoPauseKind, "auto-pause-keeps", keepMemory, "`KIND` of checkpoint for --auto-pause: memory (includes files) or files")
}

// wireSeconds converts a timeout to the API's form, where -1 means never.
func wireSeconds(d time.Duration) int64 {
	if d == 0 {
		return -1
	}
	return int64(d / time.Second)
}

func (f *createFlags) request() (client.CreateSandboxRequest, error) {
	req := client.CreateSandboxRequest{Template: cmp.Or(f.image, f.template), TimeoutSeconds: wireSeconds(f.timeout), Resources: f.gpus}
	if f.timeout < 0 || (f.timeout > 0 && f.timeout < time.Second) {
		return req, &command.UsageError{Err: fmt.Errorf("timeout %s: must be 0 (never) or at least 1s", f.timeout)}
	}
	var err error
	if req.Metadata, err = command.ParsePairs("metadata", f.metadata); err != nil {
		return req, err
	}
	if err := f.join(&req); err != nil {
		return req, err
	}
	if req.Env, err = command.ParsePairs("environment variable", f.env); err != nil {
		return req, err
	}
	if req.Volumes, err = parseMounts(f.volumes); err != nil {
		return req, err
	}
	req.Resources.MilliCPU = int64(f.cpu * 1000)
	if req.Resources.MemoryBytes, err = command.ParseSize("memory", f.memory); err != nil {
		return req, err
	}
	if req.Resources.DiskBytes, err = command.ParseSize("disk", f.disk); err != nil {
		return req, err
	}
	if f.autoPauseKind != keepMemory && f.autoPauseKind != keepFiles {
		return req, &command.UsageError{Err: fmt.Errorf("auto-pause-keeps %q: must be memory or files", f.autoPauseKind)}
	}
	if f.autoPause {
		req.AutoPause, req.AutoPauseKind = true, f.autoPauseKind
	}
	req.AutoResume, req.IdleTimeout = f.autoResume, f.idle
	err = f.egress.apply(&req)
	return req, err
}

// join sets the sandbox's network, name, engine and checkpoint interval through its metadata, as the SDKs do.
func (f *createFlags) join(req *client.CreateSandboxRequest) error {
	if f.name != "" && f.network == "" && req.Metadata[keyNetwork] == "" {
		return &command.UsageError{Err: fmt.Errorf("name %q: --name requires --network", f.name)}
	}
	for key, value := range map[string]string{keyNetwork: f.network, keyName: f.name, keyEngine: f.engine, keyCheckpointEvery: f.every} {
		if value != "" {
			if req.Metadata == nil {
				req.Metadata = make(map[string]string)
			}
			req.Metadata[key] = value
		}
	}
	return nil
}

// Metadata keys that select a sandbox's engine, network and DNS name.
const (
	keyEngine  = "cloister.dev/engine"
	keyNetwork = "cloister.dev/network"
	keyName    = "cloister.dev/name"
)

func (sc sandboxCommands) sandboxCreate() *cobra.Command {
	var flags createFlags
	c := &cobra.Command{
		Use:   "create",
		Short: "Create a sandbox and print its ID",
		Example: "  cloister sandbox create\n" +
			"  cloister sandbox create --image python:3.13\n" +
			"  cloister sandbox create --timeout 1h --memory 1GiB -m user=ada",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			req, err := flags.request()
			if err != nil {
				return err
			}
			if err := sc.awaitImage(c.Context(), cn, req.Template); err != nil {
				return err
			}
			s, err := cn.API.CreateSandbox(c.Context(), req)
			if err != nil && strings.Contains(flags.template, ":") && !imagename.Has(flags.template) && (client.IsNotFound(err) || client.IsInvalid(err)) {
				err = fmt.Errorf("%w; for an image in a registry, use --image", err)
			}
			if err != nil {
				return cn.Check(err)
			}
			if s.Isolation == client.IsolationEmulatedVM {
				sc.Notes("warning: sandbox " + s.ID + ": " + command.EmulationWarning)
			}
			sc.Notes(injectionWarnings(c.Context(), cn.API, &s, req.Egress.Headers)...)
			return sc.Print(s, func(w io.Writer) { command.Row(w, s.ID) })
		},
	}
	flags.add(c, 5*time.Minute)
	_ = c.RegisterFlagCompletionFunc("template", sc.Complete(0, TemplateNames)) // the flag is defined above
	_ = c.RegisterFlagCompletionFunc("network", sc.Complete(0, networkNames))   // the flag is defined above
	return c
}

func (sc sandboxCommands) sandboxTimeout() *cobra.Command {
	return &cobra.Command{
		Use:               "timeout ID DURATION",
		Short:             "Set a sandbox's timeout",
		Long:              "Set a sandbox's timeout to DURATION from now. 0 means never.",
		Example:           "  cloister sandbox timeout inx8o7vmx4f993ay4qv0 30m",
		Args:              command.Exactly(2, "a sandbox ID and a duration such as 30m"),
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			d, err := config.ParseDuration(args[1])
			if err != nil || d < 0 || (d > 0 && d < time.Second) {
				return &command.UsageError{Err: fmt.Errorf("duration %q: expected a value such as 90s, 30m or 2h, or 0 for never", args[1])}
			}
			s, err := cn.API.SetSandboxTimeout(c.Context(), args[0], client.SetTimeoutRequest{TimeoutSeconds: wireSeconds(d)})
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return sc.Print(s, func(io.Writer) {})
		},
	}
}

func (sc sandboxCommands) sandboxKill() *cobra.Command {
	selected := &selection{state: stateRunning, anyState: true}
	c := &cobra.Command{
		Use:     "kill [ID...]",
		Aliases: []string{"rm"},
		Short:   "Kill sandboxes",
		Long: "Kill sandboxes and print their IDs.\n\n" +
			"Filters select the same sandboxes as in `sandbox ls`, including paused ones.",
		Example: "  cloister sandbox kill inx8o7vmx4f993ay4qv0\n" +
			"  cloister sandbox kill -m job=eval-7 --dry-run\n" +
			"  cloister sandbox kill --all",
		ValidArgsFunction: sc.Complete(0, runningOrPausedNames),
		RunE: func(c *cobra.Command, ids []string) error {
			return batch[string]{sc, selected, "killing", func(cn *clientconn.Conn, id string) (string, error) {
				return id, cn.API.KillSandbox(c.Context(), id)
			}}.run(c.Context(), ids)
		},
	}
	selected.add(c)
	return c
}
