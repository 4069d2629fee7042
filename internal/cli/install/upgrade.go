package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/backups"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
)

type upgradeFlags struct {
	to            string
	yes, dryRun   bool
	noBackup      bool
	finish        bool
	healthTimeout time.Duration
	waitCommands  time.Duration
}

func healthTimeoutFlag(c *cobra.Command, to *time.Duration) {
	config.DurationVar(c.Flags(), to, "health-timeout", upgrade.DefaultTimeout, "time for an upgraded host to become healthy before it is rolled back")
}

func checkHealthTimeout(d time.Duration) error {
	const least = 5 * time.Second
	if d < least {
		return &command.UsageError{Err: fmt.Errorf("--health-timeout %s: must be at least %s", d, least)}
	}
	return nil
}

func (ic commands) upgradeCommand() *cobra.Command {
	var f upgradeFlags
	c := &cobra.Command{
		Use:   "upgrade --to FILE",
		Short: "Upgrade this host and its cluster, one host at a time",
		Long: "Upgrade the server, the proxies and then the nodes to a new binary, one host at a time. Run it as\n" +
			"root on the server, which sends the binary to the other hosts. Sandboxes and VMs keep running.\n\n" +
			"A host that does not become healthy gets its previous binary back, and the command stops. You can\n" +
			"interrupt the command, and run it again to continue.\n\n" +
			"The plan names the hosts that you must upgrade in another way. The command upgrades the others, and\n" +
			"then exits with code 6.",
		Example: "  sudo cloister upgrade --to ./cloister --dry-run\n  sudo cloister upgrade --to ./cloister\n  sudo cloister upgrade --finish",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			return ic.runUpgrade(c.Context(), &f)
		},
	}
	c.Flags().StringVar(&f.to, "to", "", "`file` with the new cloister binary")
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "print the plan without changing anything")
	c.Flags().BoolVarP(&f.yes, "yes", "y", false, command.RequiredYes)
	c.Flags().BoolVar(&f.noBackup, "no-backup", false, "do not back up the server to backup-to first")
	daemoncmd.WaitCommandsFlag(c, &f.waitCommands)
	healthTimeoutFlag(c, &f.healthTimeout)
	c.Flags().BoolVar(&f.finish, "finish", false, "start writing formats that the previous release cannot read; 0.7 has none")
	c.MarkFlagsOneRequired("to", "finish")
	c.MarkFlagsMutuallyExclusive("finish", "to")
	c.MarkFlagsMutuallyExclusive("finish", "dry-run")
	return c
}

// supervisorCommand is the hidden command that restarts a daemon during an upgrade.
func (ic commands) supervisorCommand() *cobra.Command {
	var printVersion bool
	c := &cobra.Command{
		Use:    upgrade.SupervisorCommand,
		Hidden: true,
		Short:  "Restart this host's daemon during an upgrade, and roll it back after a failure",
		Args:   command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if printVersion {
				_, err := fmt.Fprintln(ic.Out, ic.Version)
				return err
			}
			return upgrade.Supervise(c.Context(), ic.In)
		},
	}
	c.Flags().BoolVar(&printVersion, upgrade.VersionFlag, false, "only print the version")
	return c
}

// upgradeReport is the JSON output of `cloister upgrade`.
type upgradeReport struct {
	To    upgrade.Binary `json:"to"`
	Steps []upgrade.Step `json:"steps"`
}

func (r *upgradeReport) count(a upgrade.Action) (n int) {
	for i := range r.Steps {
		if r.Steps[i].Action == a {
			n++
		}
	}
	return n
}

// rows prints the steps. verb describes the hosts to upgrade.
func (r *upgradeReport) rows(w io.Writer, verb string) {
	for i := range r.Steps {
		s := &r.Steps[i]
		what := map[upgrade.Action]string{
			upgrade.ActionUpgrade: verb + " to " + r.To.Version, upgrade.ActionNone: "up to date", upgrade.ActionSkip: "skipped: " + s.Obstacle,
		}[s.Action]
		if verb == "upgrade" && s.Action == upgrade.ActionUpgrade && s.Commands != nil && *s.Commands > 0 {
			what += "; its proxy has " + upgrade.OpenCommands(*s.Commands)
		}
		_, _ = fmt.Fprintf(w, "%-20s %-7s %-19s %s\n", s.Name, s.Role, command.OrDash(s.Version), what)
	}
}

func (ic commands) runUpgrade(ctx context.Context, f *upgradeFlags) error {
	if err := errors.Join(checkHealthTimeout(f.healthTimeout), ic.checkRootOnServer()); err != nil {
		return err
	}
	if f.finish {
		return ic.finishUpgrade(ctx)
	}
	return ic.upgradeTo(ctx, f)
}

func (ic commands) upgradeTo(ctx context.Context, f *upgradeFlags) error {
	to, err := upgrade.Inspect(ctx, f.to)
	if err != nil {
		return &command.UsageError{Err: err}
	}
	r := &upgrade.Rollout{DataDir: ic.Target.DataDir, To: to, Timeout: f.healthTimeout, WaitCommands: f.waitCommands, Notify: func(h upgrade.Host, text string) {
		_, _ = fmt.Fprintf(ic.Err, "%-20s %s\n", h.Name, text)
	}}
	if !f.dryRun {
		unlock, err := r.Resume(ctx)
		if err != nil {
			return err
		}
		defer unlock()
	}
	steps, err := r.Plan(ctx)
	if errors.Is(err, errdefs.ErrInvalid) {
		return &command.UsageError{Err: err}
	} else if err != nil {
		return err
	}
	plan, verb := &upgradeReport{r.To, steps}, "upgrade"
	if !f.dryRun && plan.count(upgrade.ActionUpgrade) > 0 {
		if err := ic.rollOut(ctx, r, plan, f); err != nil {
			return err
		}
		verb = "upgraded"
	}
	if err := ic.Print(plan, func(w io.Writer) { plan.rows(w, verb) }); err != nil {
		return err
	}
	if n := plan.count(upgrade.ActionSkip); n > 0 {
		return &command.StateError{Err: fmt.Errorf("this command cannot upgrade %d of %d hosts", n, len(steps))}
	}
	return nil
}

// rollOut shows, confirms and runs a plan.
func (ic commands) rollOut(ctx context.Context, r *upgrade.Rollout, plan *upgradeReport, f *upgradeFlags) error {
	plan.rows(ic.Err, "upgrade")
	if !f.yes {
		if err := ic.MustConfirm(ctx, "Apply this plan?"); err != nil {
			return err
		}
	}
	if !f.noBackup {
		if err := backups.BeforeUpgrade(ctx, ic.App, daemoncmd.TargetSettings(ic.App)); err != nil {
			return err
		}
	}
	err := r.Run(ctx, plan.Steps)
	if err != nil && ctx.Err() != nil {
		_, _ = fmt.Fprintln(ic.Err, "a host that is restarting finishes or rolls back on its own; run the command again to continue")
		return ctx.Err()
	}
	return err
}

// checkRootOnServer fails unless the command can use the Unix socket of a server.
func (ic commands) checkRootOnServer() error {
	const where = "run `sudo cloister upgrade` on the server"
	if os.Geteuid() != 0 || ic.Target.Flagged("api-url") || ic.Target.Flagged("api-key") {
		return &command.UsageError{Err: errors.New("an upgrade needs root, and does not accept an API URL or key: " + where)}
	}
	switch is, err := join.ReadState(ic.Target.DataDir); {
	case err != nil:
		return err
	case is.Role == "":
		return &command.StateError{Err: fmt.Errorf("%s contains no cluster: %s, or pass --data-dir", ic.Target.DataDir, where)}
	case is.Role != types.RoleServer:
		return &command.StateError{Err: fmt.Errorf("this host is a %s: %s", is.Role, where)}
	}
	return nil
}

func (ic commands) finishUpgrade(ctx context.Context) error {
	if err := upgrade.Finish(ctx, ic.Target.DataDir); err != nil {
		return err
	}
	return ic.Print(map[string]int{"checkpoint_format": types.CheckpointFormat, "image_format": types.ImageFormat}, func(w io.Writer) {
		command.Row(w, "the upgrade is finished")
	})
}
