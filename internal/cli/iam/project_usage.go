package iam

import (
	"encoding/csv"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

func (a iamCommands) projectUsage() *cobra.Command {
	var since time.Duration
	var asCSV bool
	c := &cobra.Command{
		Use:   "usage",
		Short: "Show a project's daily usage",
		Long: "Show a project's usage per day (UTC).\n\n" +
			"The columns are hours of running sandboxes, requested CPU and memory hours, disk hours including\n" +
			"paused sandboxes, and CPU hours actually used. Use --project all for every project.",
		Example: "  cloister project usage --project course\n  cloister project usage --project all --since 365d --csv > usage.csv",
		Args:    command.Exactly(0, "no arguments (use --project to select the project)"),
		RunE: func(c *cobra.Command, _ []string) error {
			if asCSV && a.Output != command.FormatTable {
				return &command.UsageError{Err: fmt.Errorf("--csv and --output %s cannot be combined", a.Output)}
			}
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.GetUsage(c.Context(), time.Now().Add(-since), time.Time{})
			if err != nil {
				return cn.Check(err)
			}
			if asCSV {
				return usageCSV(a.Out, all)
			}
			return a.Print(all, func(w io.Writer) {
				head := []string{"DAY", "SANDBOX HOURS", "CPU HOURS", "MEMORY GIB HOURS", "DISK GIB HOURS", "CREATED", "PEAK RUNNING", "CPU HOURS USED"}
				if slices.ContainsFunc(all, func(u client.Usage) bool { return u.GPUHours > 0 }) {
					head = append(head, "GPU HOURS")
				}
				command.ProjectRows(w, head, all, func(u client.Usage) string { return u.Project }, func(u client.Usage) []string {
					return append(usageCells(&u, 1), hours(u.UsedCPUHours, 2), hours(u.GPUHours, 2))[:len(head)]
				})
			})
		},
	}
	config.DurationVar(c.Flags(), &since, "since", 30*24*time.Hour, "show the days within this `duration`, such as 7d; usage is stored for a year")
	c.Flags().BoolVar(&asCSV, "csv", false, "print CSV, with spreadsheet formulas escaped")
	return c
}

// usageCells formats a usage entry, except for its project and used CPU hours.
func usageCells(u *client.Usage, decimals int) []string {
	return []string{
		u.Day, hours(u.SandboxHours, decimals), hours(u.CPUHours, decimals), hours(u.MemoryGiBHours, decimals), hours(u.DiskGiBHours, decimals), strconv.FormatInt(u.Created, 10), strconv.FormatInt(u.MostSandboxes, 10),
	}
}

func hours(n float64, decimals int) string { return strconv.FormatFloat(n, 'f', decimals, 64) }

func usageCSV(to io.Writer, all []client.Usage) error {
	w := csv.NewWriter(to)
	_ = w.Write([]string{"day", "sandbox_hours", "cpu_hours", "memory_gib_hours", "disk_gib_hours", "created", "most_sandboxes", "project", "used_cpu_hours", "gpu_hours"}) // Flush reports write errors
	for i := range all {
		cells := append(usageCells(&all[i], 4), all[i].Project, hours(all[i].UsedCPUHours, 4), hours(all[i].GPUHours, 4))
		for i, c := range cells {
			cells[i] = textfile.EscapeCSVCell(c)
		}
		_ = w.Write(cells)
	}
	w.Flush()
	return w.Error()
}
