package machines

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/config"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/enroll"
)

func (mc machineCommands) joinCommand() *cobra.Command {
	var detach, noStart bool
	var envFile string
	var o enroll.JoinOptions
	c := &cobra.Command{
		Use: "join SERVER --token TOKEN", Short: "Make this machine a member of a cluster, and run its part",
		Args: func(c *cobra.Command, args []string) error {
			if envFile != "" && len(args) == 0 {
				return nil
			}
			return command.Exactly(1, "the server's address, as HOST or HOST:PORT")(c, args)
		},
		Long: "Make this machine a node or a proxy of the cluster whose server is at SERVER, and run that role. The token, from `cloister token\n" +
			"create` on the server, also says which server is the right one. The machine keeps its identity in the data directory: repeating\n" +
			"the command goes on where it was, and `cloister node` or `cloister proxy` starts it again.",
		Example: "  cloister join 192.0.2.1 --token TOKEN --detach\n  cloister join 192.0.2.1 --token TOKEN --label rack=b --address 192.0.2.7\n" +
			"  cloister join 192.0.2.1 --token TOKEN --role proxy --proxy-addr 0.0.0.0:3002 --insecure-listen\n  cloister join --env-file .env --detach",
	}
	f := c.Flags()
	f.StringVar(&o.Token, "token", "", "join `token`, from `cloister token create` on the server [CLOISTER_JOIN_TOKEN]")
	f.StringVar(&o.Role, "role", "node", "what the machine becomes: `node` or proxy, as the token allows")
	f.StringVar(&o.Name, "name", "", "`name` in lists; default: node-name, which is the host name")
	f.StringArrayVar(&o.Labels, "label", nil, "label of the node, as `KEY=VALUE`; may be given again")
	f.StringVar(&o.Address, "address", "", "`IP` or HOST:PORT by which other machines reach this node; default: its address on the way to the server")
	f.BoolVar(&noStart, "no-start", false, "only keep the identity; cloister node or cloister proxy starts the role")
	envFileFlag(c, &envFile)
	detachFlag(c, &detach)
	config.Flags(f)
	f.VisitAll(func(f *pflag.Flag) { // every setting of the role is known here, the page of settings tells of them
		own := []string{"token", "role", "name", "label", "address", "no-start", "env-file", "detach", "data-dir", "config", "help"}
		f.Hidden = f.Hidden || !slices.Contains(own, f.Name)
	})
	_ = c.RegisterFlagCompletionFunc("role", cobra.FixedCompletions([]string{"node", "proxy"}, cobra.ShellCompDirectiveNoFileComp))
	c.RunE = func(c *cobra.Command, args []string) error {
		if envFile != "" {
			if err := mc.joinByEnvFile(c, envFile, &o); err != nil {
				return err
			}
		}
		if len(args) > 0 {
			o.Server = args[0]
		}
		err := mc.join(c, o, startFlags{detach: detach, noStart: noStart, replace: envFile != ""})
		if envFile != "" && err != nil && strings.Contains(err.Error(), "--name") {
			return fmt.Errorf("%w; the line CLOISTER_NODE_NAME=NAME in %s does the same", err, envFile)
		}
		return err
	}
	return c
}

// startFlags say what a machine does once it has joined.
type startFlags struct {
	detach, noStart bool
	// replace has a role that runs start anew, from this program.
	replace bool
}

func (mc machineCommands) join(c *cobra.Command, o enroll.JoinOptions, f startFlags) error {
	cfg, err := config.Load(c.Flags(), mc.Environ)
	if err != nil {
		return &command.UsageError{Err: err}
	}
	if err := (daemon.Roles{Node: o.Role == "node", Proxy: o.Role == "proxy"}).Check(cfg); err != nil {
		return &command.UsageError{Err: err}
	}
	if o.Token == "" {
		o.Token = config.JoinToken(mc.Environ)
	}
	if o.Token == "" {
		return &command.UsageError{Err: errors.New("join: want --token TOKEN; `cloister token create` on the server makes one")}
	}
	if os.Geteuid() != 0 {
		return errors.New("`cloister join` keeps an identity in " + cfg.DataDir + " and makes network namespaces: run it as root (sudo cloister join)")
	}
	o.Version, o.Notify = mc.Version, func(message string) { _, _ = fmt.Fprintln(mc.Err, message) }
	m, err := enroll.Join(c.Context(), cfg, o)
	if err != nil {
		return err
	}
	if m.Running && f.replace {
		if _, err := stopDaemon(c.Context(), cfg.DataDir, cfg.ShutdownGrace+stopTime); err != nil {
			return err
		}
		m.Running = false
	}
	switch {
	case m.Running:
		return mc.Print(m, func(w io.Writer) {
			what := "already"
			if !m.Again {
				what = "joined again as"
			}
			command.Row(w, fmt.Sprintf("%s %s %s (%s) of cluster %s, and running", what, m.Role, m.ID, m.Name, short(m.ClusterID)))
		})
	case f.noStart:
		return mc.Print(m, func(w io.Writer) {
			command.Row(w, fmt.Sprintf("joined as %s %s (%s) of cluster %s; `cloister %s` starts it", m.Role, m.ID, m.Name, short(m.ClusterID), m.Role))
		})
	case f.detach:
		return mc.startDetached(c.Context(), cfg, append(append([]string{m.Role}, settingArgs(c)...), "--"+eventsFlag))
	}
	return mc.startHere(c, cfg, daemon.Roles{Node: m.Role == "node", Proxy: m.Role == "proxy"}, false)
}
