package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/maintenance"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (dc commands) serverList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List the servers, the leader and their replication lag",
		Example: "  cloister server ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := dc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListServers(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			err = dc.Print(all, func(w io.Writer) {
				command.Row(w, "ID", "NAME", "ROLE", "STATE", "LAG", "ADDRESS", "VERSION")
				for _, s := range all.Servers {
					command.Row(w, s.ID, s.Name, s.Role, s.State, lag(s), command.OrDash(s.Address), s.Version)
				}
			})
			for _, warning := range all.Warnings {
				_, _ = fmt.Fprintln(dc.Err, "warning:", clientconn.Printable(warning))
			}
			return err
		},
	}
}

// lag describes what a server has not replicated.
func lag(s client.Server) string {
	switch {
	case s.LastSeenAt.IsZero():
		return "-"
	case s.MissingImages > 0:
		return fmt.Sprintf("%d, images: %d", s.Lag, s.MissingImages)
	}
	return strconv.FormatInt(s.Lag, 10)
}

func serverNames(ctx context.Context, cn *clientconn.Conn) (names []string, err error) {
	all, err := cn.API.ListServers(ctx)
	for _, s := range all.Servers {
		names = append(names, s.Name+"\t"+s.Role)
	}
	return names, err
}

func (dc commands) serverApprove() *cobra.Command {
	return &cobra.Command{
		Use:   "approve CODE",
		Short: "Admit a new server that waits for approval",
		Long: "Admit a new server, which then receives all secrets of the cluster. Run it as root on a server.\n\n" +
			"A joining server prints a code and waits for this command if an API key created its token, or with\n" +
			"the setting approve-servers.",
		Example: "  sudo cloister server approve 5f0c2a9e71b4d8c3a6e2",
		Args:    command.Exactly(1, "the code that the joining server prints"),
		RunE: func(c *cobra.Command, args []string) error {
			if dc.Target.Flagged("api-url") || dc.Target.Flagged("api-key") {
				return &command.UsageError{Err: errors.New("an approval does not accept an API URL or key: run it as root on a server")}
			}
			if err := join.ApproveServer(c.Context(), dc.Target.DataDir, args[0]); err != nil {
				return err
			}
			return dc.Print(map[string]string{"approved": args[0]}, func(w io.Writer) { command.Row(w, "approved; the host now joins as a server") })
		},
	}
}

func (dc commands) serverRemove() *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:     "rm SERVER",
		Aliases: []string{"remove"},
		Short:   "Remove a server and its node from the cluster",
		Long: "Remove a server, and the node on its host, from the cluster. A leader steps down first.\n\n" +
			"Drain the node of a running server first. A removed server stops, and its disk retains the cluster's\n" +
			"secrets until you run `cloister down --purge` on it. Remove a dead server before you add its\n" +
			"replacement.",
		Example:           "  cloister server rm host3",
		Args:              command.Exactly(1, "one server name or ID from `server ls`"),
		ValidArgsFunction: dc.Complete(1, serverNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := dc.Target.Connect()
			if err != nil {
				return err
			}
			if err := join.RemoveServer(c.Context(), cn.API, args[0], force); err != nil {
				return cn.Check(err)
			}
			return dc.Print(map[string]string{"removed": args[0]}, func(w io.Writer) { command.Row(w, "server "+args[0]+" removed") })
		},
	}
	c.Flags().BoolVar(&force, "force", false, "kill the sandboxes of its node, and abandon that node's volumes and VMs")
	return c
}

func (dc commands) serverStepDown() *cobra.Command {
	var to string
	c := &cobra.Command{
		Use:   "step-down",
		Short: "Make another server the leader",
		Long: "Make another server the leader, and wait until it serves.\n\n" +
			"The leader holds new requests and finishes the running ones, so that none fails. Streams, and\n" +
			"requests that run for more than 30 seconds, are interrupted. A leader that is stopped does this\n" +
			"automatically.",
		Example: "  cloister server step-down\n  cloister server step-down --to host2",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := dc.Target.Connect()
			if err != nil {
				return err
			}
			leader, err := join.StepDown(c.Context(), cn.API, to)
			if err != nil {
				return cn.Check(err)
			}
			return dc.Print(leader, func(w io.Writer) { command.Row(w, "server "+leader.Name+" is now the leader") })
		},
	}
	c.Flags().StringVar(&to, "to", "", "name or ID of the `server` that takes over (default: the most current standby)")
	_ = c.RegisterFlagCompletionFunc("to", dc.Complete(1, serverNames))
	return c
}

func (dc commands) serverRecover() *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:   "recover",
		Short: "Make this server the only one, after a majority of the servers is lost",
		Long: "Make this server the only one, after a majority of the servers is lost for good.\n\n" +
			"Stop this server's daemon first; its sandboxes keep running. The command retains everything in this\n" +
			"server's copy of the store. Changes that only the lost servers had are gone, so the result is a pending\n" +
			"restore: start the server, check `cloister restore status`, and run `cloister restore finish`.",
		Example: "  sudo cloister down && sudo cloister server recover && sudo cloister resume",
		Args:    command.Exactly(0, "no arguments"),
	}
	c.Flags().BoolVar(&force, "force", false, "recover although another server still responds")
	config.Flags(c.Flags())
	c.Flags().VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Hidden || !slices.Contains([]string{"force", "data-dir", "config", "help"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := dc.loadOrWarn(c.Flags())
		if err != nil {
			return err
		}
		if os.Geteuid() != 0 {
			return errors.New("`cloister server recover` changes the data directory: run it as root (sudo cloister server recover)")
		}
		r, err := maintenance.Recover(c.Context(), s.Config, daemon.Options{Version: dc.Version, LogTo: dc.Err}, force)
		if err != nil {
			return err
		}
		return dc.Print(r, func(w io.Writer) {
			command.Row(w, "this server is now the only one; dropped: "+command.OrDash(strings.Join(r.Dropped, ", ")))
			command.Row(w, "its previous copy of the store is in "+r.Replaced)
			if r.Incomplete {
				command.Row(w, "it was behind the leader, so recent events and audit lines are missing")
			}
			command.Row(w, "next: `cloister resume`, `cloister restore status`, `cloister restore finish`")
		})
	}
	return c
}
