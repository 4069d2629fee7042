package workshops

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (wc commands) invite() *cobra.Command {
	file, encoding := "", ""
	c := &cobra.Command{
		Use:   "invite NAME [WHO...]",
		Short: "Add participants and print their links",
		Long: "Add participants and print their links.\n\n" +
			"Participants who are already in the workshop are skipped, so you can pass an extended copy of the\n" +
			"original roster. The number of seats grows if needed.",
		Example:           "  cloister workshop invite python 'Jürgen Groß' 'Ada Lovelace'\n  cloister workshop invite python --roster class.csv -o csv > late.csv",
		Args:              command.OneOrMore("arguments: a workshop, then names or --roster"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			people := make([]client.RosterEntry, 0, len(args))
			for _, name := range args[1:] {
				people = append(people, client.RosterEntry{Name: name})
			}
			if file != "" {
				listed, err := wc.readRoster(file, encoding)
				if err != nil {
					return &command.UsageError{Err: err}
				}
				people = append(people, listed...)
			}
			if len(people) == 0 {
				return &command.UsageError{Err: fmt.Errorf("workshop invite %s: expected names or --roster", args[0])}
			}
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			created, err := cn.API.InviteParticipants(c.Context(), args[0], people)
			if err != nil {
				return cn.Check(err)
			}
			if left := len(people) - len(created); left > 0 {
				_, _ = fmt.Fprintf(wc.Err, "Skipped %d participants who are already in workshop %s.\n", left, args[0])
			}
			return wc.printInvitations(created)
		},
	}
	command.WithCSV(c)
	c.Flags().StringVar(&file, "roster", "", "CSV or .xlsx `file` of participants, as for `workshop create`")
	command.EncodingVar(c, &encoding)
	return c
}

func (wc commands) link() *cobra.Command {
	c := &cobra.Command{
		Use:   "link NAME [PARTICIPANT...]",
		Short: "Replace participants' links, or the shared link",
		Long: "Replace participants' links, or the shared link.\n\n" +
			"The new links lead to the same sandboxes or VMs, and the old links stop working. Without\n" +
			"participants, this creates a shared link that anyone can use to join while seats are free.",
		Example: "  cloister workshop link python 3\n" +
			"  cloister workshop link python",
		Args:              command.OneOrMore("arguments: a workshop, then participant numbers from `workshop show`"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			who := args[1:]
			if len(who) == 0 {
				who = []string{""}
			}
			created := make([]client.Invitation, 0, len(who))
			for _, participant := range who {
				one, err := cn.API.RotateWorkshopLink(c.Context(), args[0], participant)
				if err != nil {
					return cn.Check(err)
				}
				created = append(created, one)
			}
			return wc.printInvitations(created)
		},
	}
	command.WithCSV(c)
	return c
}

func (wc commands) remove() *cobra.Command {
	yes := false
	c := &cobra.Command{
		Use:               "remove NAME PARTICIPANT...",
		Short:             "Remove participants and delete their sandboxes or VMs",
		Example:           "  cloister workshop remove python 3",
		Args:              command.OneOrMore("arguments: a workshop, then participant numbers from `workshop show`"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			return wc.eachParticipant(c.Context(), "remove", args, yes, func(cn *clientconn.Conn, participant string) error {
				return cn.API.RemoveParticipant(c.Context(), args[0], participant)
			})
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, command.RequiredYes)
	return c
}

// eachParticipant confirms an action that deletes participants' data, then applies it to each.
func (wc commands) eachParticipant(ctx context.Context, verb string, args []string, yes bool, do func(*clientconn.Conn, string) error) error {
	if len(args) < 2 {
		return &command.UsageError{Err: fmt.Errorf("workshop %s %s: expected participant numbers from `cloister workshop show %s`", verb, args[0], args[0])}
	}
	if !yes {
		if err := wc.MustConfirm(ctx, fmt.Sprintf("Delete the data of %d participants in workshop %s?", len(args)-1, args[0])); err != nil {
			return err
		}
	}
	return wc.Each(ctx, args[1:], do)
}

func (wc commands) look() *cobra.Command {
	return &cobra.Command{
		Use:   "look NAME PARTICIPANT",
		Short: "Attach to a participant's terminal",
		Long: "Attach to the terminal that a participant used last. You can type in it. Press Ctrl-] to detach.\n\n" +
			"For VMs, use `cloister vm console` or `cloister vm vnc`.",
		Example:           "  cloister workshop look python 3",
		Args:              command.Exactly(2, "a workshop and a participant number from `workshop show`"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			return wc.AttachTerminal(c.Context(), func(ctx context.Context) (io.ReadWriter, error) {
				t, err := cn.API.AttachParticipantTerminal(ctx, args[0], args[1])
				return t, cn.Check(err)
			})
		},
	}
}

func (wc commands) change() *cobra.Command {
	req, instructions, title := client.UpdateWorkshopRequest{}, "", ""
	c := &cobra.Command{
		Use:               "change NAME",
		Short:             "Change a workshop's title, number of seats or instructions",
		Example:           "  cloister workshop change python --seats 40",
		Args:              command.Exactly(1, "one workshop"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			if instructions != "" {
				text, err := wc.ReadFile(instructions, maxInstructions)
				if err != nil {
					return &command.UsageError{Err: fmt.Errorf("%s: %w", instructions, err)}
				}
				said := string(text)
				req.Instructions = &said
			}
			if c.Flags().Changed("title") {
				req.Title = &title
			}
			if req == (client.UpdateWorkshopRequest{}) {
				return &command.UsageError{Err: fmt.Errorf("workshop change %s: --title, --seats or --instructions is required", args[0])}
			}
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.UpdateWorkshop(c.Context(), args[0], req)
			if err != nil {
				return cn.Check(err)
			}
			return wc.Print(s, func(w io.Writer) {
				command.Row(w, s.Name, fmt.Sprintf("%d of %d seats taken", s.Taken, s.Places), "ends", s.Deadline.Local().Format(time.DateTime))
			})
		},
	}
	f := c.Flags()
	f.StringVar(&title, "title", "", "`text` that participants see instead of the name")
	f.IntVar(&req.Places, "seats", 0, "maximum `number` of participants; alias: --places")
	f.StringVar(&instructions, "instructions", "", "new Markdown `file` to show to participants")
	return c
}
