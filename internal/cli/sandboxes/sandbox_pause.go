package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// Checkpoint kinds.
const (
	keepMemory = "memory"
	keepFiles  = "files"
)

// kind returns the checkpoint kind that --files selects.
func kind(files bool) string {
	if files {
		return keepFiles
	}
	return keepMemory
}

const filesHelp = "save only the files; processes are killed, and the sandbox boots again on resume"

// someIDs requires one or more sandbox IDs.
func someIDs(c *cobra.Command, args []string) error {
	if len(args) == 0 || slices.Contains(args, "") {
		return &command.UsageError{Err: fmt.Errorf("sandbox %s: expected one or more sandbox IDs, got %s", c.Name(), command.Quoted(args))}
	}
	return nil
}

// each calls do for every sandbox, continues after errors, and prints the IDs that succeeded.
func (sc sandboxCommands) each(ctx context.Context, ids []string, do func(*clientconn.Conn, string) (client.Sandbox, error)) error {
	cn, err := sc.Target.Connect()
	if err != nil {
		return err
	}
	done := []client.Sandbox{}
	var failed []error
	for _, id := range ids {
		s, err := do(cn, id)
		if err != nil {
			failed = append(failed, withProjectHint(ctx, cn, id, err))
		} else {
			done = append(done, s)
		}
		if ctx.Err() != nil {
			break
		}
	}
	err = sc.Print(done, func(w io.Writer) {
		for _, s := range done {
			command.Row(w, s.ID)
		}
	})
	return errors.Join(append(failed, err)...)
}

func (sc sandboxCommands) sandboxPause() *cobra.Command {
	var files bool
	selected := &selection{state: stateRunning}
	c := &cobra.Command{
		Use:   "pause [ID...]",
		Short: "Pause sandboxes",
		Long: "Pause sandboxes and print their IDs.\n\n" +
			"Memory and files are saved to disk. A paused sandbox uses no CPU, and releases its memory within a minute.\n" +
			"`sandbox resume` or a connecting client resumes it. It is stored until you kill it, or until its\n" +
			"project's retention period ends. Filters select among the running sandboxes.",
		Example:           "  cloister sandbox pause inx8o7vmx4f993ay4qv0\n  cloister sandbox pause -m job=eval-7 --files",
		ValidArgsFunction: sc.Complete(0, sandboxNames),
		RunE: func(c *cobra.Command, ids []string) error {
			return batch[client.Sandbox]{sc, selected, "pausing", func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
				return cn.API.PauseSandbox(c.Context(), id, kind(files))
			}}.run(c.Context(), ids)
		},
	}
	c.Flags().BoolVar(&files, "files", false, filesHelp)
	selected.add(c)
	return c
}

// timeoutSeconds validates --timeout and converts it to the API's form.
func timeoutSeconds(d time.Duration) (int64, error) {
	if d < 0 || d > 0 && d < time.Second {
		return 0, &command.UsageError{Err: fmt.Errorf("timeout %s: must be 0 (never) or at least 1s", d)}
	}
	return wireSeconds(d), nil
}

func (sc sandboxCommands) sandboxResume() *cobra.Command {
	var timeout time.Duration
	var cold, damaged bool
	selected := &selection{state: statePaused}
	c := &cobra.Command{
		Use:   "resume [ID...]",
		Short: "Resume paused sandboxes",
		Long: "Resume paused sandboxes and print their IDs.\n\n" +
			"Processes, open files and listening sockets are restored. Network connections are closed. If a\n" +
			"sandbox is already running, its timeout can only be extended. Filters select among the paused sandboxes.",
		Example:           "  cloister sandbox resume inx8o7vmx4f993ay4qv0 --timeout 1h",
		ValidArgsFunction: sc.Complete(0, pausedNames),
		RunE: func(c *cobra.Command, ids []string) error {
			ttl, err := timeoutSeconds(timeout)
			if err != nil {
				return err
			}
			if !c.Flags().Changed("timeout") {
				ttl = 0 // use the sandbox's original timeout
			}
			return batch[client.Sandbox]{sc, selected, "resuming", func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
				return cn.API.ResumeSandbox(c.Context(), id, client.ResumeSandboxRequest{TimeoutSeconds: ttl, Cold: cold, AllowDamaged: damaged})
			}}.run(c.Context(), ids)
		},
	}
	config.DurationVar(c.Flags(), &timeout, "timeout", 0, "kill or pause the sandbox after this long; 0 means never (default: its original timeout, at least 5m)")
	c.Flags().BoolVar(&cold, "cold", false, "boot from the saved files and discard the saved processes")
	c.Flags().BoolVar(&damaged, "allow-damaged", false, "resume even from a damaged checkpoint or image, whose files or memory may be corrupt")
	selected.add(c)
	return c
}

func (sc sandboxCommands) sandboxSnapshot() *cobra.Command {
	var req client.CreateSnapshotRequest
	var files bool
	c := &cobra.Command{
		Use:   "snapshot ID",
		Short: "Snapshot a sandbox",
		Long: "Snapshot a sandbox and print the snapshot's ID. The sandbox continues to run.\n\n" +
			"Start new sandboxes from the snapshot with `sandbox create --template SNAPSHOT`, or restore this one\n" +
			"with `sandbox rollback`.",
		Example:           "  cloister sandbox snapshot inx8o7vmx4f993ay4qv0 --name before-upgrade\n  cloister sandbox create -t before-upgrade",
		Args:              command.Exactly(1, "one sandbox ID"),
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			req.Kind = kind(files)
			s, err := cn.API.CreateSnapshot(c.Context(), args[0], req)
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return sc.Print(s, func(w io.Writer) { command.Row(w, s.ID) })
		},
	}
	c.Flags().StringVarP(&req.Name, "name", "n", "", "snapshot `name`, with an optional tag (default: no name)")
	c.Flags().BoolVar(&files, "files", false, "save only the files, without memory and processes")
	return c
}

func (sc sandboxCommands) sandboxFork() *cobra.Command {
	var req client.ForkSandboxRequest
	var files bool
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "fork ID",
		Short: "Create copies of a running sandbox",
		Long: "Create copies of a running sandbox and print their IDs.\n\n" +
			"Each copy has the sandbox's current memory, processes and files. The original continues to run.",
		Example:           "  cloister sandbox fork inx8o7vmx4f993ay4qv0 --count 10 --timeout 1h",
		Args:              command.Exactly(1, "one sandbox ID"),
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if req.Count < 1 || req.Count > 100 {
				return &command.UsageError{Err: fmt.Errorf("count %d: must be 1 to 100", req.Count)}
			}
			if req.TimeoutSeconds, err = timeoutSeconds(timeout); err != nil {
				return err
			}
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			if files {
				req.Kind = keepFiles
			}
			forks, err := cn.API.ForkSandbox(c.Context(), args[0], req)
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			err = sc.Print(forks, func(w io.Writer) { forkTable(w, forks) })
			return errors.Join(append(client.ForkErrors(forks), err)...)
		},
	}
	c.Flags().BoolVar(&files, "files", false, "copy only the files; each copy boots from them")
	c.Flags().IntVar(&req.Count, "count", 1, "create `N` copies, 1 to 100")
	config.DurationVar(c.Flags(), &timeout, "timeout", 5*time.Minute, "kill each copy after this long; 0 means never")
	return c
}

func forkTable(w io.Writer, forks []client.ForkResult) {
	for _, f := range forks {
		if f.Sandbox != nil {
			command.Row(w, f.Sandbox.ID)
		}
	}
}

func (sc sandboxCommands) sandboxRollback() *cobra.Command {
	return &cobra.Command{
		Use:   "rollback ID SNAPSHOT",
		Short: "Restore a sandbox to one of its snapshots",
		Long: "Restore a sandbox to one of its snapshots.\n\n" +
			"The sandbox's ID does not change. All changes since the snapshot are lost.",
		Example:           "  cloister sandbox rollback inx8o7vmx4f993ay4qv0 before-upgrade",
		Args:              command.Exactly(2, "a sandbox ID and a snapshot"),
		ValidArgsFunction: sc.completeRollback,
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.RollbackSandbox(c.Context(), args[0], client.RollbackSandboxRequest{Snapshot: args[1]})
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return sc.Print(s, func(w io.Writer) { command.Row(w, s.ID) })
		},
	}
}

// completeRollback suggests a sandbox, and then its snapshots.
func (sc sandboxCommands) completeRollback(c *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
	list := command.Names(sandboxNames)
	switch len(args) {
	case 0:
	case 1:
		list = func(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
			return snapshotsOf(ctx, cn, client.ListSnapshotsOptions{SandboxID: args[0]})
		}
	default:
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return sc.Suggest(c.Context(), typed, list), cobra.ShellCompDirectiveNoFileComp
}
