package bench

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// Command returns the `cloister bench` command.
func Command(a *command.App) *cobra.Command {
	var cfg Config
	var only []string
	var mib int64
	var workload string
	c := &cobra.Command{
		Use:   "bench",
		Short: "Benchmark this installation",
		Long: "Benchmark this installation through its public API and proxy.\n\n" +
			"The report shows percentiles for each tier, and the environment they were measured in. -o json\n" +
			"prints every sample.\n\n" +
			"Tiers:\n" +
			tierHelp(),
		Example: "  cloister bench --tier warm,cold --count 100\n  cloister bench --tier saturate --workload shell --workers 2,64\n  cloister bench -o json > bench.json",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			chosen, err := chooseTiers(only)
			if err != nil {
				return err
			}
			if cfg.Samples < 1 || cfg.Parallel < 1 || cfg.Idle < 1 || cfg.Files < 1 || mib < 1 {
				return &command.UsageError{Err: errors.New("--count, --parallel, --sandboxes, --files and --mib must be at least 1")}
			}
			if cfg.Trials < 0 || cfg.Hold < 0 {
				return &command.UsageError{Err: errors.New("--trials and --hold must not be negative")}
			}
			if err := configureCurve(&cfg, workload, c.Flags()); err != nil {
				return &command.UsageError{Err: err}
			}
			if cfg.Conn, err = a.Target.Connect(); err != nil {
				return err
			}
			cfg.FileBytes, cfg.Progress, cfg.DataDir, cfg.Version = mib<<20, a.Err, a.Target.DataDir, a.Version
			if h, held := datadir.HolderOf(cfg.DataDir); held {
				cfg.DaemonPID = h.PID
			}
			report, err := Run(c.Context(), cfg, chosen)
			if err != nil {
				return err
			}
			if err := a.Print(report, func(w io.Writer) { benchTable(w, report, chosen) }); err != nil {
				return err
			}
			return report.Failed
		},
	}
	f := c.Flags()
	config.ListVar(f, &only, "tier", "", "run only these `tiers`")
	f.IntVar(&cfg.Samples, "count", 30, "take `N` samples per sequential tier")
	f.IntVar(&cfg.Parallel, "parallel", 50, "create `N` sandboxes concurrently in the parallel and crowd tiers")
	f.IntVar(&cfg.Trials, "trials", 0, "run `N` trials in the crowd tier (default: as many as --parallel), and per number of workers in the saturate tier (default: 2 per worker, and at least 10 per CPU)")
	f.StringVar(&cfg.TrialCommand, "command", "true", "shell `command` of each trial in the crowd tier; in the saturate tier, it replaces --workload")
	f.IntSliceVar(&cfg.Workers, "workers", nil, "`numbers` of workers in the saturate tier (default: 1, 4, 16 and 32 per CPU of the nodes)")
	f.StringVar(&workload, "workload", "build", "`name` of the saturate tier's workload: build (git, gcc and Python), shell (pipelines) or tests (doctests of Python's library)")
	config.ListVar(f, &cfg.Engines, "engine", "", "run the saturate tier only on these `engines`")
	f.DurationVar(&cfg.Hold, "hold", 5*time.Second, "how long sandboxes idle: after the command in the crowd tier, and before the measurement in the idle tier")
	f.IntVar(&cfg.Idle, "sandboxes", 100, "create `N` sandboxes in the idle tier")
	f.IntVar(&cfg.Files, "files", 32000, "create `N` files in the turns tier")
	f.Int64Var(&mib, "mib", 100, "file size in `MiB` for the transfer tier")
	f.StringVarP(&cfg.Template, "template", "t", "base", "`name` of the template to measure")
	return c
}

// configureCurve checks the flags of the saturate tier, and selects its workload.
func configureCurve(cfg *Config, workload string, flags *pflag.FlagSet) error {
	if slices.ContainsFunc(cfg.Workers, func(n int) bool { return n < 1 || n > maxWorkers }) {
		return fmt.Errorf("each number of --workers must be from 1 to %d", maxWorkers)
	}
	for _, name := range cfg.Engines {
		if _, err := types.ParseEngine(name); err != nil {
			return err
		}
	}
	switch cfg.Workload = workloads[workload]; {
	case cfg.Workload == "":
		return fmt.Errorf("unknown workload %q; use build, shell or tests, or pass --command", workload)
	case flags.Changed("command") && flags.Changed("workload"):
		return errors.New("pass either --workload or --command")
	case flags.Changed("command"):
		cfg.Workload = cfg.TrialCommand
	}
	return nil
}

func tierHelp() string {
	var b strings.Builder
	for _, t := range Tiers() {
		fmt.Fprintf(&b, "  %-10s %s\n", t.Name, t.What)
	}
	return b.String()
}

func chooseTiers(names []string) ([]Tier, error) {
	if len(names) == 0 {
		return slices.DeleteFunc(Tiers(), func(t Tier) bool { return t.Name == saturateTier }), nil
	}
	var out []Tier
	for _, n := range names {
		i := slices.IndexFunc(Tiers(), func(t Tier) bool { return t.Name == n })
		if i < 0 {
			return nil, &command.UsageError{Err: fmt.Errorf("unknown tier %q; the tiers are:\n%s", n, tierHelp())}
		}
		out = append(out, Tiers()[i])
	}
	return out, nil
}

func benchTable(w io.Writer, report Report, chosen []Tier) {
	command.Row(w, "ENVIRONMENT", environmentLine(report.Environment))
	command.Row(w)
	command.Row(w, "TIER", "FIGURE", "N", "P50", "P95", "P99", "UNIT", "TARGET")
	for _, t := range chosen {
		r := report.Tiers[t.Name]
		for _, s := range r.Series {
			command.Row(w, t.Name, s.Name, strconv.Itoa(len(s.Samples)), formatValue(s.Percentile(50)), formatValue(s.Percentile(95)), formatValue(s.Percentile(99)), s.Unit, targetMet(s))
		}
		for _, e := range r.Errors {
			command.Row(w, t.Name, "ERROR", e)
		}
	}
}

func environmentLine(e Environment) string {
	return fmt.Sprintf("%s, %d cores, %s, Linux %s, load %s, cloister %s, %s",
		e.CPU, e.Cores, command.Size(e.Memory), e.Kernel, e.Load, e.Version, e.Time.Format(time.RFC3339))
}

// targetMet formats the target for the median, and whether it was met.
func targetMet(s Series) string {
	switch {
	case s.Target == 0 || len(s.Samples) == 0:
		return "-"
	case s.Percentile(50) > s.Target:
		return fmt.Sprintf("missed: %g", s.Target)
	}
	return fmt.Sprintf("met: %g", s.Target)
}

func formatValue(v float64) string {
	switch {
	case v == 0 || v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 1:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.3f", v)
}
