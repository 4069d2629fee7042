package daemoncmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
)

func (dc commands) joinCommand() *cobra.Command {
	var start startFlags
	var noStart bool
	var o join.Options
	c := &cobra.Command{
		Use:   "join SERVER --token TOKEN",
		Short: "Join this host to a cluster as a node, proxy or server",
		Long: "Join this host to the cluster at SERVER as a node, proxy or server, and start that role.\n\n" +
			"Get the token from `cloister token create` on the server. It also authenticates the server. The host\n" +
			"stores its identity in the data directory, so you can safely repeat the command. Start the role\n" +
			"again later with `cloister resume`.\n\n" +
			"A server also runs a node and a proxy, as with `cloister up`, unless server-only is set. A node becomes a\n" +
			"server if you stop its daemon and join again with a server token; its sandboxes keep running.\n\n" +
			"After the server's address has changed, run `cloister join NEW-ADDRESS` on each member. It needs no\n" +
			"token.",
		Example: "  cloister join 192.0.2.1 --token TOKEN --detach\n  cloister join 192.0.2.1 --token TOKEN --label rack=b --address 192.0.2.7\n" +
			"  cloister join 192.0.2.1 --token TOKEN --role proxy --proxy-addr 0.0.0.0:3002 --insecure-listen\n" +
			"  cloister join 192.0.2.1 --token TOKEN --role server --detach\n  cloister join --env-file .env --detach",
		Args: func(c *cobra.Command, args []string) error {
			if start.envFile != "" && len(args) == 0 {
				return nil
			}
			return command.Exactly(1, "the server's address, as HOST or HOST:PORT")(c, args)
		},
	}
	f := c.Flags()
	f.StringVar(&o.Token, "token", "", "join `token`, from `cloister token create` on the server [CLOISTER_JOIN_TOKEN]")
	f.StringVar(&o.Role, "role", "node", "`role` of this host: node, proxy or server, as the token allows")
	f.StringVar(&o.Name, "name", "", "`name` of this member (default: the node-name setting, or the host name)")
	f.StringArrayVar(&o.Labels, "label", nil, "node label, as `KEY=VALUE` (repeatable)")
	f.StringVar(&o.Address, "address", "", "`IP` or HOST:PORT where other hosts reach this node or server (default: its address on the route to the server)")
	f.BoolVar(&noStart, "no-start", false, "join without starting the role; start it later with 'cloister resume'")
	start.registerEnvFile(c)
	start.registerService(c)
	c.MarkFlagsMutuallyExclusive("service", "no-start")
	start.register(c)
	f.VisitAll(func(f *pflag.Flag) { // accept all settings, but document them only in the settings reference
		own := []string{"token", "role", "name", "label", "ephemeral", "address", "no-start", "env-file", "service", "no-service", "detach", "data-dir", "config", "help"}
		f.Hidden = f.Hidden || !slices.Contains(own, f.Name)
	})
	_ = c.RegisterFlagCompletionFunc("role", cobra.FixedCompletions([]string{"node", "proxy", "server"}, cobra.ShellCompDirectiveNoFileComp))
	c.RunE = func(c *cobra.Command, args []string) error {
		s, err := dc.prepareJoin(c, &start, &o)
		if err != nil {
			return err
		}
		if len(args) > 0 {
			o.Server = args[0]
		}
		m, err := dc.join(c.Context(), s, o, start.envFile)
		if err != nil {
			return err
		}
		return dc.startMember(c, s, m, &start, noStart)
	}
	return c
}

// prepareJoin loads the settings, and completes the options from the environment and the env file.
func (dc commands) prepareJoin(c *cobra.Command, f *startFlags, o *join.Options) (*settings, error) {
	f.detach = f.detach || f.service
	s, env, err := dc.loadForStart(c, f, true)
	if err == nil && f.service {
		err = dc.checkService(c.Context(), s)
	}
	if err != nil {
		return nil, err
	}
	o.Token = cmp.Or(o.Token, config.JoinToken(dc.Environ))
	if env != nil {
		o.Server, o.Token = env.Server, cmp.Or(o.Token, string(env.Token))
	}
	return s, nil
}

func (dc commands) join(ctx context.Context, s *settings, o join.Options, envFile string) (join.Result, error) {
	if err := joinedRoles(o.Role, s.Config).Check(s.Config); err != nil {
		return join.Result{}, &command.UsageError{Err: err}
	}
	is, _ := join.ReadState(s.DataDir) // Join reports a data directory that cannot be read
	switch {
	case o.Token == "" && is.ID != "":
		m, err := join.SetServer(s.DataDir, o.Server)
		return m, errors.Join(err, join.ForgetTerm(s.DataDir))
	case o.Token == "" && envFile != "":
		return join.Result{}, &command.UsageError{Err: fmt.Errorf("%s has no CLOISTER_JOIN_TOKEN: create one with `cloister token create` on the server", envFile)}
	case o.Token == "":
		return join.Result{}, &command.UsageError{Err: errors.New("join: --token is required; create one with `cloister token create` on the server")}
	case os.Geteuid() != 0:
		return join.Result{}, errors.New("`cloister join` stores an identity in " + s.DataDir + " and creates network namespaces: run it as root (sudo cloister join)")
	}
	o.Version, o.Notify = dc.Version, func(message string) { _, _ = fmt.Fprintln(dc.Err, message) }
	m, err := join.Join(ctx, s.Config, o)
	if envFile != "" && err != nil && strings.Contains(err.Error(), "--node-name") {
		err = fmt.Errorf("%w; the line CLOISTER_NODE_NAME=NAME in %s does the same", err, envFile)
	}
	return m, err
}

// joinedRoles returns the roles of a host that joins with a role.
func joinedRoles(role string, cfg *config.Config) daemon.Roles {
	if role == "server" {
		return daemon.Roles{Server: true, Node: !cfg.ServerOnly, Proxy: cfg.ProxyAddr != ""}
	}
	return daemon.Roles{Node: role == "node", Proxy: role == "proxy"}
}

// startMember starts the role of a host that has joined. With an env file or --service, it restarts a running role.
func (dc commands) startMember(c *cobra.Command, s *settings, m join.Result, f *startFlags, noStart bool) error {
	install := f.service || f.envFile != ""
	if m.Running && install {
		if _, err := stop(c.Context(), s, daemon.StopTimeout(s.Config)); err != nil {
			return err
		}
		m.Running = false
	}
	if s.start.Command = m.Role; m.Role == "server" {
		s.start.Command = "run" // `cloister server` would start no node
	}
	switch {
	case m.Running:
		return dc.Print(m, func(w io.Writer) {
			what := "already"
			if !m.Again {
				what = "joined again as"
			}
			next := "its server is " + m.Servers[0]
			if m.Role == "server" { // the cluster was not asked
				next = "if `cloister server ls` on " + m.Servers[0] + " does not list it, run `cloister down` and join again"
			}
			command.Row(w, fmt.Sprintf("%s %s %s (%s) of cluster %s, and running; %s", what, m.Role, m.ID, m.Name, command.ShortID(m.ClusterID), next))
		})
	case noStart:
		s.start.Background = true // the service starts it with these settings
		if err := s.saveStart(); err != nil {
			return err
		}
		return dc.Print(m, func(w io.Writer) {
			command.Row(w, fmt.Sprintf("joined as %s %s (%s) of cluster %s; `cloister %s` starts it", m.Role, m.ID, m.Name, command.ShortID(m.ClusterID), s.start.Command))
		})
	case f.detach:
		return dc.startBackground(c.Context(), s, background{install: install, noService: f.noService})
	}
	return dc.startForeground(c, s, joinedRoles(m.Role, s.Config), 0)
}
