package cluster

import (
	"context"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (nc nodeCommands) proxyCommand() *cobra.Command {
	c := command.Group(&cobra.Command{
		Use:   "proxy",
		Short: "Manage proxies, or run this host's proxy",
		Long: "Manage proxies, or run this host's proxy.\n\n" +
			"Without a subcommand, run the proxy that `cloister join --role proxy` set up on this host. It gets\n" +
			"its routing table from the server, and uses the last table while no server is reachable. If it\n" +
			"cannot connect to the server, set --link-addr here and list the proxy in the server's --proxies; the\n" +
			"server then connects to it.\n\n" +
			"GET /readyz reports whether the proxy should receive requests. On SIGTERM the proxy fails that check\n" +
			"and deregisters. After proxy-drain-delay it stops accepting connections, then closes the open ones.",
		Example: "  cloister join 192.0.2.1 --token TOKEN --role proxy\n  cloister proxy --detach",
	}, nc.proxyList(), nc.proxyRemove())
	return nc.runsRole(c)
}

func (nc nodeCommands) proxyList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List proxies",
		Example: "  cloister proxy ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListProxies(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return nc.Print(all, func(w io.Writer) {
				command.Row(w, "ID", "NAME", "STATE", "ADDRESS", "VERSION", "STARTED", "SEEN", "BEHIND", "CONNECTIONS", "REQUESTS")
				for _, p := range all {
					command.Row(w, command.OrDash(p.ID), command.OrDash(p.Name), p.State, command.OrDash(p.Address), p.Version, command.Ago(p.Since), command.Ago(p.HeardAt), behind(p),
						strconv.Itoa(p.Connections), strconv.Itoa(p.Requests))
				}
			})
		},
	}
}

// behind formats the number of routing updates that a proxy has not applied.
func behind(p client.Proxy) string {
	if p.Behind == nil {
		return "-"
	}
	return strconv.FormatInt(*p.Behind, 10)
}

func (nc nodeCommands) proxyRemove() *cobra.Command {
	var replaceToken bool
	c := &cobra.Command{
		Use:               "rm PROXY",
		Aliases:           []string{"remove"},
		Short:             "Remove a proxy from the cluster and revoke its certificates",
		Example:           "  cloister proxy rm edge-1",
		Args:              command.Exactly(1, "one proxy, by name or ID"),
		ValidArgsFunction: nc.Complete(1, proxyNames),
		RunE: func(c *cobra.Command, args []string) error {
			return nc.removeMember(c.Context(), removal{
				role: "proxy", ref: args[0], replaceToken: replaceToken,
				remove: func(ctx context.Context, cn *clientconn.Conn) error { return cn.API.RemoveProxy(ctx, args[0]) },
			})
		},
	}
	replaceTokenFlag(c, &replaceToken)
	return c
}

func proxyNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListProxies(ctx)
	out := make([]string, 0, len(all))
	for _, p := range all {
		if p.ID != "local" && p.ID != "" {
			out = append(out, p.Name+"\t"+clientconn.Printable(p.State+" "+p.ID))
		}
	}
	return out, err
}
