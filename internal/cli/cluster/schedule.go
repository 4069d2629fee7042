package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/sandboxes"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

func (nc nodeCommands) scheduleCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "schedule",
		Short: "Inspect and configure the scheduler",
		Example: "  cloister schedule explain --template base\n" +
			"  cloister schedule show",
	},
		nc.scheduleExplain(), nc.scheduleShow(), nc.scheduleSet(), nc.scheduleReset())
}

// explainFlags describe the sandbox that `schedule explain` evaluates.
type explainFlags struct {
	template, memory, disk                    string
	cpu                                       float64
	selector, affinity, tolerations, stickyTo string
	gpus                                      client.Resources
}

func (f *explainFlags) request() (client.ExplainScheduleRequest, error) {
	e := client.ExplainScheduleRequest{Template: f.template, Resources: f.gpus, Metadata: map[string]string{}}
	for key, value := range map[string]string{
		"cloister.dev/node-selector": f.selector, "cloister.dev/node-affinity": f.affinity,
		"cloister.dev/tolerations": f.tolerations, "cloister.dev/sticky-key": f.stickyTo,
	} {
		if value != "" {
			e.Metadata[key] = value
		}
	}
	e.Resources.MilliCPU = int64(f.cpu * 1000)
	var err, diskErr error
	e.Resources.MemoryBytes, err = command.ParseSize("memory", f.memory)
	e.Resources.DiskBytes, diskErr = command.ParseSize("disk", f.disk)
	return e, errors.Join(err, diskErr)
}

func (nc nodeCommands) scheduleExplain() *cobra.Command {
	var f explainFlags
	c := &cobra.Command{
		Use:   "explain",
		Short: "Explain which nodes would accept a sandbox, and how many fit",
		Long: "Evaluate every node for a sandbox without creating it.\n\n" +
			"Eligible nodes are listed first, best first, followed by the others with the reason. A real create\n" +
			"compares a random sample of the eligible nodes.",
		Example: "  cloister schedule explain --template base\n" +
			"  cloister schedule explain -t base --cpus 4 --memory 8GiB --selector 'zone in (eu,us),!spot'",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			req, err := f.request()
			if err != nil {
				return err
			}
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.ExplainSchedule(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			return nc.printSchedule(s)
		},
	}
	fl := c.Flags()
	fl.StringVarP(&f.template, "template", "t", "", "template `name` (default \"base\")")
	command.GPUVars(c.Flags(), &f.gpus, "from the template")
	command.CPUVar(fl, &f.cpu, "number of CPUs (default: from the template)")
	fl.StringVar(&f.memory, "memory", "", "memory size, such as 1GiB (default: from the template)")
	fl.StringVar(&f.disk, "disk", "", "disk size, such as 20GiB (default: from the template)")
	fl.StringVar(&f.selector, "selector", "", "`labels` that the node must have, such as 'zone=eu,!spot'")
	fl.StringVar(&f.affinity, "affinity", "", "`labels` to prefer or avoid, such as 'zone=eu*50;spot*-20'")
	fl.StringVar(&f.tolerations, "tolerations", "", "`taints` that the sandbox tolerates, such as 'gpu=only'")
	fl.StringVar(&f.stickyTo, "sticky-key", "", "`key` by which the sticky strategy groups sandboxes")
	_ = c.RegisterFlagCompletionFunc("template", nc.Complete(0, sandboxes.TemplateNames)) // the flag is defined above
	return c
}

func (nc nodeCommands) printSchedule(s client.Schedule) error {
	return nc.Print(s, func(w io.Writer) {
		command.Row(w, "NODE", "RESULT", "SCORE", "FITS", "FREE CPU", "FREE MEMORY", "FREE DISK", "REASON")
		for _, n := range s.Nodes {
			result, score := "refuse", "-"
			if n.Accepted {
				result, score = "accept", strconv.FormatFloat(n.Score, 'f', 3, 64)
			}
			command.Row(w, n.Name, result, score, strconv.FormatInt(n.Fits, 10), command.CPUs(n.Free.MilliCPU), command.Size(max(0, n.Free.MemoryBytes)),
				command.Size(max(0, n.Free.DiskBytes)), n.Reason)
		}
		_, _ = fmt.Fprintf(nc.Err, "%s with %s CPU, %s memory, %s disk, strategy %s: capacity for %d.\n", s.Template, command.CPUs(s.Resources.MilliCPU),
			command.Size(s.Resources.MemoryBytes), command.Size(s.Resources.DiskBytes), s.Strategy, s.Fits)
	})
}

func (nc nodeCommands) scheduleShow() *cobra.Command {
	return &cobra.Command{
		Use:     "show",
		Short:   "Print the scheduling policy, in the format of `schedule set`",
		Example: "  cloister schedule show > policy.json",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.GetScheduler(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return nc.printPolicy(s)
		},
	}
}

// printPolicy prints JSON even in table mode, so that `schedule set` can read the output.
func (nc nodeCommands) printPolicy(s client.Scheduler) error {
	if nc.Output == command.FormatTable {
		_, _ = fmt.Fprintf(nc.Err, "Policy source: %s\n", s.Source)
	}
	if nc.Output != command.FormatTable {
		return nc.Encode(s)
	}
	return nc.Encode(struct { // show reserved even if it is zero, because its field names differ from those of overcommit
		client.SchedulerPolicy
		Reserved client.Resources `json:"reserved"`
	}{s.Policy, s.Policy.Reserved})
}

// maxPolicy limits the size of a policy file, in bytes.
const maxPolicy = 64 << 10

func (nc nodeCommands) scheduleSet() *cobra.Command {
	return &cobra.Command{
		Use:   "set FILE",
		Short: "Set the scheduling policy from a file",
		Long: "Set the scheduling policy from a JSON file, or from standard input if FILE is -.\n\n" +
			"The format is that of `schedule show`. Omitted fields get their defaults. The policy persists across\n" +
			"restarts and overrides the daemon's settings until `schedule reset`. An invalid file changes\n" +
			"nothing.\n\n" +
			"FILE can also be a cubemaster.yaml. Its scheduler section is read: priority_select_num,\n" +
			"least_select_name and resource_weights.",
		Example: "  echo '{\"strategy\":\"binpack\"}' | cloister schedule set -\n  cloister schedule set cubemaster.yaml",
		Args:    command.Exactly(1, "one file, or - for standard input"),
		RunE: func(c *cobra.Command, args []string) error {
			p, err := nc.readPolicy(args[0])
			if err != nil {
				return err
			}
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.SetScheduler(c.Context(), p)
			if err != nil {
				return cn.Check(err)
			}
			return nc.printPolicy(s)
		},
	}
}

func (nc nodeCommands) readPolicy(name string) (client.SchedulerPolicy, error) {
	p := client.SchedulerPolicy{Weights: client.DefaultSchedulerWeights()}
	in := nc.In
	if name != "-" {
		f, err := os.Open(name) //nolint:gosec // the path comes from the user
		if err != nil {
			return p, err
		}
		defer func() { _ = f.Close() }()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, maxPolicy))
	if err != nil {
		return p, err
	}
	if text, err = textfile.Decode(text); err != nil {
		return p, &command.UsageError{Err: fmt.Errorf("policy %s: %w", name, err)}
	}
	if isCubemaster(name, text) {
		return p, nc.importPolicy(&p, name, text)
	}
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&p); err != nil {
		return p, &command.UsageError{Err: fmt.Errorf("policy %s: %w; `cloister schedule show` prints one", name, err)}
	}
	return p, nil
}

func (nc nodeCommands) scheduleReset() *cobra.Command {
	return &cobra.Command{
		Use:     "reset",
		Short:   "Reset the scheduling policy to the daemon's settings",
		Example: "  cloister schedule reset",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.ResetScheduler(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return nc.printPolicy(s)
		},
	}
}
