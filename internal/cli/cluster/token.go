package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (cc clusterCommands) tokenCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "token",
		Short: "Manage join tokens",
		Example: "  cloister token create\n" +
			"  cloister token ls",
	}, cc.tokenCreate(), cc.tokenList(), cc.tokenRevoke(), cc.tokenReplace())
}

func (cc clusterCommands) tokenReplace() *cobra.Command {
	var token string
	c := &cobra.Command{
		Use:   "replace [--token PHRASE]",
		Short: "Replace the shared token of launched hosts",
		Long: "Replace the shared token of launched hosts, for example after a leak. Run this on the server.\n\n" +
			"Nothing is stopped. Offline hosts get the new token when they reconnect. The output is the command\n" +
			"for launching more hosts.",
		Example: "  sudo cloister token replace",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if !cc.Target.Root {
				return errors.New("this command needs the server's local socket: run it there as root (sudo cloister token replace)")
			}
			if token == "" {
				token = strings.ToLower(rand.Text())
			}
			local := clientconn.NewLocal(cc.Target.Socket(), "cloister resume")
			defer local.Close()
			if err := local.API.ReplaceLaunchToken(c.Context(), token); err != nil {
				return local.Check(err)
			}
			return cc.Print(map[string]string{"token": token}, func(w io.Writer) {
				command.Row(w, launchLine(token))
			})
		},
	}
	c.Flags().StringVar(&token, "token", "", "new shared `secret`, at least 16 characters (default: generated)")
	return c
}

// launchLine returns the command that launches another host with the token.
func launchLine(token string) string {
	return "cloister launch --id N --token " + auth.Quote(token) + " --detach " + socket.OwnAddress(socket.DefaultRouteProbe)
}

func (cc clusterCommands) tokenCreate() *cobra.Command {
	role, ttl, uses, replace, allowed := "node", time.Hour, 1, false, ""
	c := &cobra.Command{
		Use:   "create",
		Short: "Create a join token and print the join command",
		Long: "Create a join token and print the command that joins a host with it. It is shown only once.\n\n" +
			"The token also identifies this cluster, so the joining host accepts no other server. Creating the\n" +
			"first token opens the join port, `cluster-addr`.",
		Example: "  cloister token create\n  cloister token create --role proxy --ttl 10m\n  cloister token create --role server\n  cloister token create --uses 0 --ttl 24h --replace",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("allow") && strings.Trim(allowed, ", ") == "" {
				return &command.UsageError{Err: errors.New("--allow names no project: omit it to allow all projects")}
			}
			if ttl < time.Second {
				return &command.UsageError{Err: fmt.Errorf("ttl %s: must be 1s to 720h", ttl)}
			}
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			t, err := cn.API.CreateJoinToken(c.Context(), client.CreateJoinTokenRequest{Role: role, TTLSeconds: int64(ttl / time.Second), Uses: &uses, Replace: replace, AllowedProjects: allowed})
			if err != nil {
				return cn.Check(err)
			}
			return cc.printNewToken(t)
		},
	}
	c.Flags().StringVar(&role, "role", role, "role of the joining host: node, proxy or server; a server receives all secrets of the cluster")
	config.DurationVar(c.Flags(), &ttl, "ttl", ttl, "lifetime of the token, from 1s to 720h")
	c.Flags().IntVar(&uses, "uses", uses, "number of hosts that can join with the token; 0 for no limit")
	c.Flags().BoolVar(&replace, "replace", false, "let a host replace a down node or server of the same name; a node's paused sandboxes are\nrecovered from their replicas, and the node is removed")
	c.Flags().StringVar(&allowed, "allow", "", "the only `projects` that the joining nodes may serve, separated by commas")
	_ = c.RegisterFlagCompletionFunc("role", cobra.FixedCompletions([]string{"node", "proxy", "server"}, cobra.ShellCompDirectiveNoFileComp))
	return c
}

// printNewToken prints only the join command on standard output, so that scripts can capture it.
func (cc clusterCommands) printNewToken(t client.CreatedJoinToken) error {
	return cc.Print(t, func(w io.Writer) {
		server := "SERVER:3003"
		if len(t.Servers) > 0 {
			server = t.Servers[0]
		}
		role := ""
		if t.Role != "node" {
			role = " --role " + t.Role
		}
		command.Row(w, "cloister join "+server+" --token "+t.Text+role)
		_, _ = fmt.Fprintf(cc.Err, "Run this as root on the host that joins as a %s. The token is valid for %s until %s, and is shown only once.\n",
			t.Role, hostCount(t.Uses), t.ExpiresAt.Local().Format(time.DateTime))
		if len(t.AllowedProjects) > 0 {
			_, _ = fmt.Fprintf(cc.Err, "Its nodes may serve only these projects: %s\n", strings.Join(t.AllowedProjects, ", "))
		}
	})
}

func hostCount(uses int) string {
	switch uses {
	case 0:
		return "any number of hosts"
	case 1:
		return "one host"
	}
	return strconv.Itoa(uses) + " hosts"
}

func (cc clusterCommands) tokenList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List join tokens",
		Example: "  cloister token ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListJoinTokens(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return cc.Print(all, func(w io.Writer) {
				command.Row(w, "ID", "ROLE", "STATE", "USED", "LAST USED BY", "EXPIRES", "CREATED")
				for _, t := range all {
					command.Row(w, t.ID, t.Role, t.State, used(t), lastUse(t), expiry(t), command.Ago(t.CreatedAt))
				}
			})
		},
	}
}

// expiry formats a token's expiry, or returns "-" if the token is no longer valid.
func expiry(t client.JoinToken) string {
	if t.State != "valid" {
		return "-"
	}
	return command.In(t.ExpiresAt)
}

func used(t client.JoinToken) string {
	if t.Uses == 0 {
		return strconv.Itoa(t.Used)
	}
	return fmt.Sprintf("%d/%d", t.Used, t.Uses)
}

func lastUse(t client.JoinToken) string {
	if len(t.UsedBy) == 0 {
		return "-"
	}
	return t.UsedBy[len(t.UsedBy)-1].Name
}

// tokenParts is the number of dot-separated parts of a join token. The third is its ID.
const tokenParts = 4

func (cc clusterCommands) tokenRevoke() *cobra.Command {
	return &cobra.Command{
		Use:               "revoke ID",
		Aliases:           []string{"rm"},
		Short:             "Revoke a join token; hosts that joined with it stay",
		Example:           "  cloister token revoke TOKEN_ID",
		Args:              command.Exactly(1, "one token ID from `token ls`"),
		ValidArgsFunction: cc.Complete(1, tokenNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			id := args[0]
			if parts := strings.Split(strings.TrimSpace(id), "."); len(parts) == tokenParts { // a full token: send and print only its ID
				id = parts[2]
			}
			if err := cn.API.RevokeJoinToken(c.Context(), id); err != nil {
				return cn.Check(err)
			}
			return cc.Print(map[string]string{"revoked": id}, func(w io.Writer) { command.Row(w, "token "+id+" revoked") })
		},
	}
}

func tokenNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListJoinTokens(ctx)
	out := make([]string, 0, len(all))
	for _, t := range all {
		if t.State == "valid" {
			out = append(out, t.ID+"\t"+clientconn.Printable(t.Role+" "+used(t)))
		}
	}
	return out, err
}
