// Package workshops implements the CLI commands for workshops, which give each participant a sandbox or VM.
package workshops

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// commands is the receiver of the methods that build the commands.
type commands struct{ *command.App }

// Commands returns the commands of this package.
func Commands(a *command.App) []*cobra.Command {
	c := commands{a}
	return []*cobra.Command{command.Group(&cobra.Command{
		Use:   "workshop",
		Short: "Manage workshops: one sandbox or VM per participant",
		Example: "  cloister workshop create python --seats 30 --until 17:00\n" +
			"  cloister workshop create python --roster class.csv --until 17:00 --instructions task.md\n" +
			"  cloister workshop show python",
	}, c.create(), c.list(), c.show(), c.look(), c.handOut(), c.withdraw(), c.collect(), c.invite(), c.link(), c.change(), c.extend(), c.reset(), c.remove(), c.end())}
}

func (wc commands) list() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List workshops",
		Example: "  cloister workshop ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListWorkshops(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return wc.Print(all, func(w io.Writer) {
				head := []string{"NAME", "MACHINES", "TAKEN", "SEATS", "DEADLINE", "DELETED"}
				command.ProjectRows(w, head, all, func(s client.Workshop) string { return s.Project }, func(s client.Workshop) []string {
					return []string{s.Name, source(&s), strconv.Itoa(s.Taken), strconv.Itoa(s.Places), command.In(s.Deadline), command.In(s.DeleteAt)}
				})
			})
		},
	}
}

func source(s *client.Workshop) string {
	if s.Image != "" {
		return "image " + s.Image
	}
	return "template " + s.Template
}

func (wc commands) show() *cobra.Command {
	return &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a workshop and its participants",
		Example:           "  cloister workshop show python",
		Args:              command.Exactly(1, "one workshop"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.GetWorkshop(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return wc.Print(s, func(w io.Writer) { detail(w, &s) })
		},
	}
}

func detail(w io.Writer, s *client.Workshop) {
	command.Row(w, "name", s.Name)
	command.Row(w, "title", command.OrDash(s.Title))
	command.Row(w, "id", s.ID)
	command.Row(w, "source", source(s))
	command.Row(w, "seats", fmt.Sprintf("%d of %d taken", s.Taken, s.Places))
	command.Row(w, "ends", s.Deadline.Local().Format(time.DateTime)+" ("+command.In(s.Deadline)+")")
	command.Row(w, "deleted", s.DeleteAt.Local().Format(time.DateTime)+" ("+command.In(s.DeleteAt)+")")
	if len(s.Participants) == 0 {
		return
	}
	command.Row(w)
	command.Row(w, "PARTICIPANT", "NAME", "MAIL", "MACHINE", "STATE", "JOINED")
	for _, p := range s.Participants {
		joined := "-"
		if !p.JoinedAt.IsZero() {
			joined = command.Ago(p.JoinedAt)
		}
		command.Row(w, p.ID, command.OrDash(clientconn.Printable(p.Name)), command.OrDash(clientconn.Printable(p.Mail)), command.OrDash(p.Machine), command.OrDash(p.State), joined)
	}
}

func (wc commands) extend() *cobra.Command {
	return &cobra.Command{
		Use:   "extend NAME UNTIL",
		Short: "Change a workshop's deadline",
		Long:  "Change a workshop's deadline. Sandboxes or VMs that stopped at the old deadline run again.",
		Example: "  cloister workshop extend python 18:30\n" +
			"  cloister workshop extend python 2h",
		Args:              command.Exactly(2, "a workshop and a deadline, such as 18:30 or 2h"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			until, err := parseUntil(args[1], time.Now())
			if err != nil {
				return &command.UsageError{Err: err}
			}
			cn, err := wc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.UpdateWorkshop(c.Context(), args[0], client.UpdateWorkshopRequest{Deadline: until})
			if err != nil {
				return cn.Check(err)
			}
			return wc.Print(s, func(w io.Writer) { command.Row(w, s.Name, "ends", s.Deadline.Local().Format(time.DateTime)) })
		},
	}
}

func (wc commands) reset() *cobra.Command {
	yes := false
	c := &cobra.Command{
		Use:               "reset NAME PARTICIPANT...",
		Short:             "Replace participants' sandboxes or VMs with fresh ones",
		Example:           "  cloister workshop reset python 3",
		Args:              command.OneOrMore("arguments: a workshop, then participant numbers from `workshop show`"),
		ValidArgsFunction: wc.Complete(1, names),
		RunE: func(c *cobra.Command, args []string) error {
			return wc.eachParticipant(c.Context(), "reset", args, yes, func(cn *clientconn.Conn, participant string) error {
				_, err := cn.API.ResetParticipant(c.Context(), args[0], participant)
				return err
			})
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, command.RequiredYes)
	return c
}

func (wc commands) end() *cobra.Command {
	yes := false
	c := &cobra.Command{
		Use:               "end NAME...",
		Short:             "Delete workshops with all their sandboxes or VMs",
		Example:           "  cloister workshop end python",
		Args:              command.OneOrMore("workshops"),
		ValidArgsFunction: wc.Complete(0, names),
		RunE: func(c *cobra.Command, args []string) error {
			if !yes {
				if err := wc.MustConfirm(c.Context(), fmt.Sprintf("Delete %d workshops and all their participants' data?", len(args))); err != nil {
					return err
				}
			}
			return wc.Each(c.Context(), args, func(cn *clientconn.Conn, name string) error { return cn.API.DeleteWorkshop(c.Context(), name) })
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, command.RequiredYes)
	return c
}

func names(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListWorkshops(ctx)
	out := make([]string, 0, len(all))
	for _, s := range all {
		out = append(out, s.Name+"\t"+source(&s))
	}
	return out, err
}
