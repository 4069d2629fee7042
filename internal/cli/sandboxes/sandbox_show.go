package sandboxes

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (sc sandboxCommands) sandboxShow() *cobra.Command {
	var record bool
	c := &cobra.Command{
		Use:   "show ID",
		Short: "Show a sandbox, or its record after its end",
		Long: "Show a sandbox, or its record after its end.\n\n" +
			"The record has the sandbox's use of resources, its commands and what has disturbed it. For a sandbox\n" +
			"that no longer exists, the exit status is an error unless you pass --record.",
		Example:           "  cloister sandbox show inx8o7vmx4f993ay4qv0\n  cloister sandbox show inx8o7vmx4f993ay4qv0 --record -o json",
		Args:              command.Exactly(1, "one sandbox ID"),
		ValidArgsFunction: sc.Complete(1, runningOrPausedNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			if record {
				return cn.Check(sc.printRecord(c.Context(), cn, args[0]))
			}
			return sc.printSandbox(c.Context(), cn, args[0])
		},
	}
	c.Flags().BoolVar(&record, "record", false, "show the sandbox's record, whether or not it has ended")
	return c
}

// printSandbox fails for a sandbox that is gone even if it prints its record, because scripts test for existence this way.
func (sc sandboxCommands) printSandbox(ctx context.Context, cn *clientconn.Conn, id string) error {
	s, err := cn.API.GetSandbox(ctx, id)
	if (client.IsNotFound(err) || client.IsBusy(err)) && sc.Output == command.FormatTable && sc.printRecord(ctx, cn, id) == nil {
		return fmt.Errorf("%w; the output is its record", err)
	}
	if err != nil {
		return withProjectHint(ctx, cn, id, err)
	}
	return sc.Print(s, func(w io.Writer) {
		sandboxDetail(w, s, command.NodesOf(ctx, cn))
		waitedRow(ctx, w, cn.API, &s)
		if s.EndedAt.IsZero() {
			return
		}
		if r, err := cn.API.GetSandboxRecord(ctx, id); err == nil { // a new sandbox has none yet
			measuredRows(w, &r)
		}
	})
}

func (sc sandboxCommands) printRecord(ctx context.Context, cn *clientconn.Conn, id string) error {
	r, err := cn.API.GetSandboxRecord(ctx, id)
	if err != nil {
		return err
	}
	return sc.Print(r, func(w io.Writer) {
		command.Row(w, "id", r.ID)
		command.Row(w, "template", fmt.Sprintf("%s (%s)", r.Template, r.TemplateID))
		command.Row(w, "state", r.State)
		command.Row(w, "node", command.NodesOf(ctx, cn).WithID(r.NodeID))
		command.Row(w, "engine", r.Engine)
		command.Row(w, "cpus", command.CPUs(r.Resources.MilliCPU))
		command.GPURow(w, r.Resources)
		command.Row(w, "metadata", command.Pairs(r.Metadata))
		command.Row(w, "started", r.StartedAt.Local().Format(time.DateTime)+" ("+command.Ago(r.StartedAt)+")")
		if r.End != "" {
			command.Row(w, "ended", "after "+secondsText(r.EndedAt.Sub(r.StartedAt).Seconds())+": "+r.Reason)
		} else {
			command.Row(w, "ended", "not yet; the measurements are those of its latest event")
		}
		measuredRows(w, &r)
	})
}

func measuredRows(w io.Writer, r *client.SandboxRecord) {
	for _, d := range r.Disturbances {
		command.Row(w, "disturbed", d.Kind+": "+d.Message)
	}
	if r.Incomplete != "" {
		command.Row(w, "incomplete", r.Incomplete)
	}
	command.Row(w, "create wait", secondsText(r.CreateWaitSeconds))
	command.Row(w, "cpu time", secondsText(r.CPUSeconds))
	command.Row(w, "cpu wait", secondsText(r.CPUWaitedSeconds)+" on a busy node, "+secondsText(r.CPUThrottledSeconds)+" at its own limit")
	command.Row(w, "peak memory", command.Size(r.PeakMemoryBytes)+" of "+command.Size(r.Resources.MemoryBytes))
	command.Row(w, "peak disk", command.Size(r.PeakDiskBytes)+" of "+command.Size(r.Resources.DiskBytes))
	command.Row(w, "counts", fmt.Sprintf("memory kills %d, denied connections %d, freezes %d, moves %d, recoveries %d", r.OOMKills, r.DeniedConnections, r.Freezes, r.Moves, r.Recoveries))
	command.Row(w, "commands", commandCounts(&r.Commands))
	for i, c := range r.Commands.Latest {
		if i == 0 {
			command.Row(w)
			command.Row(w, "STARTED", "DURATION", "EXIT", "COMMAND")
		}
		exit := "running"
		if c.TimedOut {
			exit = "timeout"
		} else if c.ExitCode != nil {
			exit = strconv.Itoa(*c.ExitCode)
		}
		command.Row(w, c.StartedAt.Local().Format(time.TimeOnly), secondsText(c.Seconds), exit, command.OrDash(c.Text))
	}
}

func commandCounts(c *client.GuestCommands) string {
	if c.Partial && c.Total == 0 {
		return "not reported by the guest"
	}
	text := strconv.FormatInt(c.Total, 10)
	if parts := tally(map[string]int{"failed": int(c.Failed), "timed out": int(c.TimedOut), "unfinished": int(c.Running)}); parts != "" {
		text += " (" + parts + ")"
	}
	if c.Partial {
		text += " or more"
	}
	return text + ", as reported by the guest"
}

func secondsText(seconds float64) string {
	if seconds >= 60 {
		return command.Span(time.Duration(seconds * float64(time.Second)))
	}
	return strings.TrimSuffix(strings.TrimRight(fmt.Sprintf("%.2f", seconds), "0"), ".") + "s"
}
