package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// shownDisturbed limits the disturbed sandboxes in the table.
const shownDisturbed = 50

func (sc sandboxCommands) reportCommand() *cobra.Command {
	var filter filterFlags
	var options client.RecordOptions
	c := command.WithCSV(&cobra.Command{
		Use:   "report",
		Short: "Summarize a job's sandboxes, and name the disturbed ones",
		Long: "Summarize the records of a job's sandboxes, including those that have ended.\n\n" +
			"The report starts with the sandboxes that something other than their own work has disturbed, such\n" +
			"as a memory limit, a busy node or an outbound rule. With -o json or -o csv, it has every record.",
		Example: "  cloister report -m job=eval-7\n  cloister report --since 2h\n  cloister report -m job=eval-7 -o csv > eval-7.csv",
		Args:    command.Exactly(0, "no arguments (use -m KEY=VALUE or --since to select a job)"),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if options.ListSandboxesOptions, err = filter.parse(); err != nil {
				return err
			}
			if len(options.Metadata) < len(filter.metadata) {
				return &command.UsageError{Err: errors.New("report: --metadata repeats a key; run the command once for each value")}
			}
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			return cn.Check(sc.printReport(c.Context(), cn, options))
		},
	})
	filter.add(c)
	momentVar(c, &options.Since, "since", "only sandboxes that started at or after this `TIME`: a duration ago such as 2h, or a date such as \"2027-01-05 14:00\"")
	momentVar(c, &options.Until, "until", "only sandboxes that started before this `TIME`")
	return c
}

// momentVar adds a flag for a time in the past. A date without a zone is local.
func momentVar(c *cobra.Command, to *time.Time, name, usage string) {
	c.Flags().Func(name, usage, func(text string) (err error) {
		text = strings.TrimSpace(text)
		for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
			if *to, err = time.ParseInLocation(layout, strings.Replace(text, " ", "T", 1), time.Local); err == nil {
				return nil
			}
		}
		ago, err := config.ParseDuration(text)
		if err != nil || ago < 0 {
			return errors.New(`expected a duration such as 2h, or a date such as "2027-01-05 14:00"`)
		}
		*to = time.Now().Add(-ago)
		return nil
	})
}

func (sc sandboxCommands) printReport(ctx context.Context, cn *clientconn.Conn, options client.RecordOptions) error {
	if sc.Output == command.FormatCSV {
		body, err := cn.API.OpenRecordsCSV(ctx, options)
		if err != nil {
			return err
		}
		_, err = io.Copy(sc.Out, body)
		return errors.Join(err, body.Close())
	}
	r, err := cn.API.GetReport(ctx, options)
	if err != nil {
		return err
	}
	if sc.Output == command.FormatTable {
		return sc.Print(r, func(w io.Writer) { reportTable(w, &r, options.Metadata) })
	}
	records := make([]client.SandboxRecord, 0, r.Sandboxes)
	options.Limit = 1000
	for record, err := range cn.API.AllSandboxRecords(ctx, options) {
		if err != nil {
			return err
		}
		records = append(records, record)
	}
	return sc.Encode(struct {
		client.Report
		Records []client.SandboxRecord `json:"records"`
	}{r, records})
}

// reportTable prints a report. selected is the metadata that all of its sandboxes have.
func reportTable(w io.Writer, r *client.Report, selected map[string]string) {
	if r.Sandboxes == 0 {
		command.Row(w, "No sandbox matches.")
		return
	}
	if r.DisturbedCount == 0 {
		command.Row(w, fmt.Sprintf("Disturbed: 0 of %d", r.Sandboxes))
	} else {
		command.Row(w, fmt.Sprintf("Disturbed: %d of %d (%s)", r.DisturbedCount, r.Sandboxes, tally(r.DisturbedBy)))
		disturbedTable(w, r, selected)
	}
	command.Row(w)
	command.Row(w, "period", r.From.Local().Format(time.DateTime)+" for "+command.Span(r.To.Sub(r.From))+fmt.Sprintf(", up to %d at once", r.Peak))
	command.Row(w, "ended", command.OrDash(tally(r.Ends)))
	if r.Active+r.Incomplete > 0 {
		command.Row(w, "not measured", tally(map[string]int{"still active": r.Active, "incomplete": r.Incomplete}))
	}
	command.Row(w, "commands", commandCounts(&r.Commands))
	distributionTable(w, r.Distributions)
	for i, a := range r.Advice {
		if i == 0 {
			command.Row(w)
		}
		command.Row(w, "Advice: "+a.Message)
	}
}

func disturbedTable(w io.Writer, r *client.Report, selected map[string]string) {
	command.Row(w)
	command.Row(w, "ID", "KIND", "REASON", "METADATA")
	shown := r.Disturbed[:min(len(r.Disturbed), shownDisturbed)]
	for i := range shown {
		own := maps.Clone(shown[i].Metadata)
		maps.DeleteFunc(own, func(key, _ string) bool { return selected[key] != "" || strings.HasPrefix(key, "cloister.dev/") })
		id, metadata := shown[i].ID, command.Pairs(adapters.TrialMetadata(own))
		for _, d := range shown[i].Disturbances {
			command.Row(w, id, d.Kind, d.Message, metadata)
			id, metadata = "", ""
		}
	}
	if more := r.DisturbedCount - len(shown); more > 0 {
		command.Row(w, fmt.Sprintf("and %d more; -o csv lists all", more))
	}
}

func distributionTable(w io.Writer, all []client.Distribution) {
	if len(all) == 0 {
		return
	}
	labels := map[string]string{
		"duration_seconds": "duration", "create_wait_seconds": "create wait", "cpu_seconds": "CPU time", "cpu_waited_seconds": "CPU wait, busy node",
		"cpu_throttled_seconds": "CPU wait, own limit", "peak_memory_bytes": "peak memory", "peak_disk_bytes": "peak disk",
	}
	command.Row(w)
	command.Row(w, "PER SANDBOX", "P50", "P90", "P99", "MAX")
	for _, d := range all {
		format := secondsText
		if strings.HasSuffix(d.Name, "_bytes") {
			format = func(n float64) string { return command.Size(int64(n)) }
		}
		command.Row(w, cmp.Or(labels[d.Name], d.Name), format(d.P50), format(d.P90), format(d.P99), format(d.Max))
	}
}

// tally formats the counts above zero, the highest first.
func tally(counts map[string]int) string {
	var parts []string
	for _, key := range slices.SortedFunc(maps.Keys(counts), func(x, y string) int { return cmp.Or(counts[y]-counts[x], cmp.Compare(x, y)) }) {
		if counts[key] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", counts[key], key))
		}
	}
	return strings.Join(parts, ", ")
}
