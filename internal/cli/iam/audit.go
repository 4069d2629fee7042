package iam

import (
	"context"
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
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (a iamCommands) auditCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "audit",
		Short: "List and verify the audit log",
		Long: "List and verify the audit log.\n\n" +
			"The server records every request that changes something or is denied. Each entry contains the hash\n" +
			"of the previous one, so `audit verify` detects changed or deleted entries.",
		Example: "  cloister audit ls --since 1h\n" +
			"  cloister audit verify",
	}, a.auditList(), a.auditVerify())
}

// auditFlags are the flags of `audit ls`.
type auditFlags struct {
	client.ListAuditOptions
	since, until time.Duration
	follow, csv  bool
}

func (a iamCommands) auditList() *cobra.Command {
	var flags auditFlags
	c := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List audit log entries, oldest first",
		Example: "  cloister audit ls --since 1h\n  cloister audit ls --user ada --outcome refused\n  cloister audit ls --verb remove --resource sandboxes --project course\n  cloister audit ls --operation \"POST /v2/sandboxes\" --csv > audit.csv",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if flags.csv && a.Output != command.FormatTable {
				return &command.UsageError{Err: fmt.Errorf("--csv and --output %s cannot be combined", a.Output)}
			}
			return a.showAudit(c.Context(), flags)
		},
	}
	f := c.Flags()
	config.DurationVar(f, &flags.since, "since", 0, "show entries newer than this `duration`, such as 1h")
	config.DurationVar(f, &flags.until, "until", 0, "show entries older than this `duration`, such as 30m")
	f.StringVar(&flags.Key, "key", "", "filter by API `key` ID or name; \"local\" is root on the server")
	f.StringVar(&flags.User, "user", "", "filter by `user`, including their keys, sessions and sign-in attempts")
	f.StringVar(&flags.Verb, "verb", "", "filter by verb: create, use, change, remove, or see (denied reads)")
	f.StringVar(&flags.Resource, "resource", "", "filter by resource `kind`, such as sandboxes or keys")
	f.StringVar(&flags.Operation, "operation", "", "filter by `operation`, such as \"POST /v2/sandboxes\"")
	f.StringVar(&flags.Outcome, "outcome", "", "filter by outcome: done, refused or failed")
	_ = c.RegisterFlagCompletionFunc("user", a.Complete(0, userNames)) // the flag is defined above
	_ = c.RegisterFlagCompletionFunc("outcome", cobra.FixedCompletions([]string{"done", "refused", "failed"}, cobra.ShellCompDirectiveNoFileComp))
	_ = c.RegisterFlagCompletionFunc("verb", cobra.FixedCompletions([]string{"see", "create", "use", "change", "remove"}, cobra.ShellCompDirectiveNoFileComp))
	f.IntVar(&flags.Limit, "limit", 100, "show at most `N` entries")
	f.BoolVarP(&flags.follow, "follow", "f", false, "stream new entries")
	f.BoolVar(&flags.csv, "csv", false, "print CSV, with spreadsheet formulas escaped")
	return c
}

// followInterval is the polling interval of --follow.
const followInterval = time.Second

func (a iamCommands) showAudit(ctx context.Context, flags auditFlags) error {
	cn, err := a.Target.Connect()
	if err != nil {
		return err
	}
	req, began := flags.ListAuditOptions, time.Now()
	if flags.since > 0 {
		req.Since = time.Now().Add(-flags.since)
	}
	if flags.until > 0 {
		req.Until = time.Now().Add(-flags.until)
	}
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	for first := true; ; first = false {
		all, err := cn.API.ListAudit(ctx, req)
		if err != nil {
			return cn.Check(err)
		}
		if first || len(all) > 0 {
			if err := a.writeAudit(all, &flags, first); err != nil {
				return err
			}
			a.warnUnknownUser(ctx, cn, flags.User, all)
		}
		if !flags.follow {
			return nil
		}
		if len(all) > 0 {
			req.After = all[len(all)-1].Line
		} else if req.After == 0 {
			req.Since = began
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// warnUnknownUser explains an empty result for a user who does not exist, if the caller may look users up.
func (a iamCommands) warnUnknownUser(ctx context.Context, cn *clientconn.Conn, user string, found []client.AuditRecord) {
	if user == "" || len(found) > 0 {
		return
	}
	if _, err := cn.API.WithAccessCheck().GetUser(ctx, user); client.IsNotFound(err) {
		_, _ = fmt.Fprintf(a.Err, "user %s does not exist and has no audit entries\n", clientconn.Printable(user))
	}
}

func (a iamCommands) writeAudit(all []client.AuditRecord, flags *auditFlags, head bool) error {
	if flags.csv {
		return auditCSV(a.Out, all, head)
	}
	// A followed list always has the project, because later entries may need it.
	projects := flags.follow || slices.ContainsFunc(all, func(r client.AuditRecord) bool { return r.Project != "" && r.Project != command.DefaultProject })
	return a.Print(all, func(w io.Writer) {
		row := func(cells ...string) {
			if !projects {
				cells = slices.Delete(cells, 2, 3)
			}
			command.Row(w, cells...)
		}
		if head {
			row("TIME", "WHO", "PROJECT", "FROM", "OPERATION", "ON", "STATUS", "REASON")
		}
		for i := range all {
			r := &all[i]
			status := strconv.Itoa(r.Status)
			if r.Times > 0 {
				status = fmt.Sprintf("%d times", r.Times)
			}
			row(r.Time.Local().Format(time.DateTime), who(r), r.Project, command.OrDash(r.Client), r.Operation, command.OrDash(targetOf(r)), status, command.OrDash(r.Reason))
		}
	})
}

// who names the caller of an entry: root, a user, a key by name and ID, or only a role if the identity is hidden from the reader.
func who(r *client.AuditRecord) string {
	switch {
	case r.Role == "root":
		return "root"
	case r.Key == "" && r.User != "":
		return r.User // the entry is the sign-in itself
	case r.Key == "" && r.Role != "":
		return "the cluster's " + r.Role
	case r.Key == "":
		return "-"
	}
	if r.User != "" && r.User != r.KeyName {
		return fmt.Sprintf("%s by %s (%s)", r.User, r.KeyName, r.Key)
	}
	return fmt.Sprintf("%s (%s)", r.KeyName, r.Key)
}

// targetOf formats the target of an entry and the resource that it created.
func targetOf(r *client.AuditRecord) string {
	if r.On != "" && r.Made != "" {
		return r.On + " -> " + r.Made
	}
	return r.On + r.Made
}

// auditCSV writes entries as CSV.
func auditCSV(to io.Writer, all []client.AuditRecord, head bool) error {
	w := csv.NewWriter(to)
	if head {
		_ = w.Write([]string{ // Flush reports write errors
			"line", "time", "key", "key_name", "role", "key_project", "project", "client", "operation", "on", "made", "request_id", "outcome", "status", "reason", "times", "user",
		})
	}
	for i := range all {
		r := &all[i]
		cells := []string{
			strconv.FormatInt(r.Line, 10), r.Time.UTC().Format(time.RFC3339Nano), r.Key, r.KeyName, r.Role, r.KeyProject, r.Project, r.Client, r.Operation, r.On,
			r.Made, r.RequestID, r.Outcome, strconv.Itoa(r.Status), r.Reason, strconv.FormatInt(max(1, r.Times), 10), r.User,
		}
		for i, c := range cells {
			cells[i] = textfile.EscapeCSVCell(c)
		}
		_ = w.Write(cells)
	}
	w.Flush()
	return w.Error()
}

func (a iamCommands) auditVerify() *cobra.Command {
	return &cobra.Command{
		Use:   "verify",
		Short: "Check the audit log for changed or deleted entries",
		Long: "Check the audit log for changed or deleted entries.\n\n" +
			"This checks the entries against each other and against the cluster's store. The exit code is 1 if it\n" +
			"finds a problem.",
		Example: "  cloister audit verify",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			r, err := cn.API.VerifyAudit(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			if err := a.Print(r, func(w io.Writer) { auditReport(w, &r) }); err != nil || r.Found == 0 {
				return err
			}
			return command.ErrFindings
		},
	}
}

func auditReport(w io.Writer, r *client.AuditReport) {
	switch {
	case r.Last == 0:
		command.Row(w, "the audit log is empty")
		return
	case r.Found == 0:
		command.Row(w, fmt.Sprintf("lines %d to %d are intact, since %s", r.First, r.Last, r.Since.Local().Format(time.DateTime)))
		return
	}
	command.Row(w, "LINE", "TIME", "FILE", "PROBLEM")
	for _, p := range r.Problems {
		at := "-"
		if !p.Time.IsZero() {
			at = p.Time.Local().Format(time.DateTime)
		}
		command.Row(w, strconv.FormatInt(p.Line, 10), at, p.File, p.What)
	}
	if more := r.Found - len(r.Problems); more > 0 {
		command.Row(w, fmt.Sprintf("and %d more", more))
	}
}
