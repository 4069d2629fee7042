package workshops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/server/workshop/roster"
)

// createFlags holds the flags of `workshop create` that name files or need parsing.
type createFlags struct{ roster, encoding, instructions, userData, until, grace, memory, disk string }

// File size limits, in bytes.
const (
	maxRoster       = 16 << 20
	maxInstructions = 64 << 10
)

func (wc commands) create() *cobra.Command {
	req, from, dryRun := client.CreateWorkshopRequest{}, createFlags{}, false
	c := &cobra.Command{
		Use:   "create NAME --until WHEN",
		Short: "Create a workshop and print its invitation links",
		Long: "Create a workshop and print its invitation links.\n\n" +
			"Each participant gets one sandbox or VM, and returns to the same one on every visit. They stop at\n" +
			"the deadline, and are deleted after the grace period.",
		Example: "  cloister workshop create python --seats 30 --until 17:00\n" +
			"  cloister workshop create linux --image debian --roster class.csv --until 2h -o csv > links.csv",
		Args: command.Exactly(1, "a name such as python"),
		RunE: func(c *cobra.Command, args []string) error {
			req.Name = args[0]
			if err := wc.read(&from, &req); err != nil {
				return &command.UsageError{Err: err}
			}
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			if err := wc.checkCapacity(c.Context(), cn, &req, dryRun); dryRun {
				return err
			}
			created, err := cn.API.CreateWorkshop(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			return wc.printLinks(&created)
		},
	}
	command.WithCSV(c)
	f := c.Flags()
	f.StringVar(&req.Title, "title", "", "`text` that participants see instead of the name, such as 'Python 101'")
	f.BoolVar(&dryRun, "dry-run", false, "create nothing; read the roster and report how many seats fit on the nodes")
	f.StringVar(&from.userData, "user-data", "", "cloud-init user data `file` for each VM")
	command.EncodingVar(c, &from.encoding)
	f.StringVar(&req.Template, "template", "", "`template` for the participants' sandboxes (default \"base\")")
	f.StringVar(&req.Image, "image", "", "give each participant a VM from this `image` instead of a sandbox")
	f.IntVar(&req.CPUs, "cpus", 0, "`number` of vCPUs per VM (default 2)")
	f.StringVar(&from.memory, "memory", "", "memory `size` per VM, such as 4GiB (default 2GiB)")
	f.StringVar(&from.disk, "disk", "", "disk `size` per VM, such as 40GiB (default: 10GiB, or the image's size if larger)")
	f.IntVar(&req.Places, "seats", 0, "maximum `number` of participants (default: the size of the roster); alias: --places")
	f.StringVar(&from.until, "until", "", "`deadline`, such as 17:00, 2h or '2025-01-31 17:00'")
	_ = c.MarkFlagRequired("until") // the flag is defined above
	f.StringVar(&from.grace, "grace", "", "time between the deadline and deletion, such as 2h or 7d (default 1d)")
	f.StringVar(&from.roster, "roster", "", "CSV or .xlsx `file` with names and email addresses, or - for standard input; each participant gets a personal link")
	f.StringVar(&from.instructions, "instructions", "", "Markdown `file` to show to participants")
	return command.WithEgress(c, &req.Egress)
}

// checkCapacity warns if the seats do not all fit. A dry run prints the result, and fails in that case. Other callers ignore the error,
// because the create reports it.
func (wc commands) checkCapacity(ctx context.Context, cn *clientconn.Conn, req *client.CreateWorkshopRequest, dryRun bool) error {
	found, err := cn.API.CheckWorkshopCapacity(ctx, client.WorkshopCapacityRequest{
		Template: req.Template, Image: req.Image, CPUs: req.CPUs, MemoryBytes: req.MemoryBytes, DiskBytes: req.DiskBytes, Places: cmp.Or(req.Places, len(req.People)),
	})
	if err != nil {
		return cn.Check(err)
	}
	text := fmt.Sprintf("the nodes have capacity for %d of %d seats, each with %s CPUs and %s of memory",
		found.Fits, found.Places, command.CPUs(found.Resources.MilliCPU), command.Size(found.Resources.MemoryBytes))
	switch short := found.Fits < found.Places; {
	case dryRun && short:
		return &command.StateError{Err: errors.New(text)}
	case dryRun:
		return wc.Print(found, func(w io.Writer) { command.Row(w, text) })
	case short:
		wc.Notes("warning: " + text)
	}
	return nil
}

// read parses the flags and reads their files into the request.
func (wc commands) read(from *createFlags, req *client.CreateWorkshopRequest) (err error) {
	if req.Deadline, err = parseUntil(from.until, time.Now()); err != nil {
		return err
	}
	if from.grace != "" {
		grace, err := parseDuration(from.grace)
		if err != nil {
			return fmt.Errorf("grace %q: expected a duration such as 2h or 7d", from.grace)
		}
		seconds := int64(grace / time.Second)
		req.GraceSeconds = &seconds
	}
	if req.MemoryBytes, err = command.ParseSize("memory", from.memory); err != nil {
		return err
	}
	if req.DiskBytes, err = command.ParseSize("disk", from.disk); err != nil {
		return err
	}
	if from.instructions != "" {
		text, err := wc.ReadFile(from.instructions, maxInstructions)
		if err != nil {
			return fmt.Errorf("%s: %w", from.instructions, err)
		}
		req.Instructions = string(text)
	}
	if req.UserData, err = command.ReadUserData(from.userData, wc.Err); err != nil {
		return err
	}
	if from.roster == "" {
		return nil
	}
	req.People, err = wc.readRoster(from.roster, from.encoding)
	return err
}

func (wc commands) readRoster(file, encoding string) ([]client.RosterEntry, error) {
	raw, err := wc.ReadFile(file, maxRoster)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	people, report, err := roster.Participants(raw, encoding)
	wc.Notes(report.Notes...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	out := make([]client.RosterEntry, 0, len(people))
	for _, p := range people {
		out = append(out, client.RosterEntry{Name: p.Name, Mail: p.Mail})
	}
	return out, nil
}

func (wc commands) printLinks(created *client.CreatedWorkshop) error {
	all := created.Invitations
	if created.Link != "" {
		all = append(all, client.Invitation{Link: created.Link})
	}
	var err error
	if wc.Output == command.FormatCSV {
		err = wc.printInvitations(all)
	} else {
		err = wc.Print(created, func(w io.Writer) { invitations(w, all) })
	}
	if wc.Output == command.FormatTable {
		_, _ = fmt.Fprintf(wc.Err, "The deadline is %s. These links are shown only once.\n", created.Deadline.Local().Format(time.DateTime))
	}
	return err
}

func (wc commands) printInvitations(all []client.Invitation) error {
	if wc.Output != command.FormatCSV {
		return wc.Print(all, func(w io.Writer) { invitations(w, all) })
	}
	rows := [][]string{{"name", "mail", "link"}}
	for _, p := range all {
		rows = append(rows, []string{p.Name, p.Mail, p.Link})
	}
	return command.WriteCSV(wc.Out, rows)
}

// invitations prints a table of personal links, or the single shared link.
func invitations(w io.Writer, all []client.Invitation) {
	if len(all) == 1 && all[0].Name+all[0].Mail == "" {
		command.Row(w, all[0].Link)
		return
	}
	command.Row(w, "NAME", "MAIL", "LINK")
	for _, p := range all {
		command.Row(w, command.OrDash(clientconn.Printable(p.Name)), command.OrDash(clientconn.Printable(p.Mail)), p.Link)
	}
}

// parseUntil parses a deadline: a duration from now, the next occurrence of a time of day, or a date with a time.
func parseUntil(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	if d, err := parseDuration(text); err == nil {
		return now.Add(d), nil
	}
	if at, err := time.ParseInLocation("15:04", text, now.Location()); err == nil {
		next := time.Date(now.Year(), now.Month(), now.Day(), at.Hour(), at.Minute(), 0, 0, now.Location())
		if !next.After(now) {
			next = next.AddDate(0, 0, 1)
		}
		return next, nil
	}
	for _, form := range []string{"2006-01-02 15:04", "2006-01-02 15:04:05", "2006-01-02T15:04", time.RFC3339} {
		if at, err := time.ParseInLocation(form, text, now.Location()); err == nil {
			return at, nil
		}
	}
	return time.Time{}, fmt.Errorf("until %q: expected a time such as 17:00, 2h or 2025-01-31 17:00", text)
}

// parseDuration parses a duration, and also accepts days.
func parseDuration(text string) (time.Duration, error) {
	if days, ok := strings.CutSuffix(text, "d"); ok {
		d, err := time.ParseDuration(days + "h")
		return 24 * d, err
	}
	return time.ParseDuration(text)
}
