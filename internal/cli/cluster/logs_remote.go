//go:build linux

package cluster

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/install"
	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/inventory"
)

// logFlags are the flags of `cloister logs`.
type logFlags struct {
	file   string // the inventory
	follow bool
	lines  int
	node   string
}

func (f *logFlags) register(c *cobra.Command) {
	c.Flags().BoolVarP(&f.follow, "follow", "f", false, "stream new lines")
	c.Flags().IntVarP(&f.lines, "lines", "n", 100, "show the last `N` lines; 0 for all")
	c.Flags().StringVar(&f.node, "node", "", "show the log of the node, proxy or server with this `name`")
	c.Flags().StringVarP(&f.file, "inventory", "i", "hosts.ini", "inventory `file`; makes --node use SSH")
}

// isRole reports whether an argument of `logs` means a daemon, and not a sandbox.
func isRole(what string) bool { return slices.Contains([]string{"server", "node", "proxy"}, what) }

// checkRole returns an error if this host does not have the role.
func checkRole(cfg *config.Config, what string) error {
	r, err := daemon.RolesOf(cfg)
	if err != nil {
		return err
	}
	if map[string]bool{"server": r.Server, "node": r.Node, "proxy": r.Proxy}[what] {
		return nil
	}
	return &command.StateError{Err: fmt.Errorf("no %s runs on this host: use --node NAME for the log of another host", what)}
}

// check validates the flags, and selects the host if only an inventory is given.
func (f *logFlags) check(c *cobra.Command, args []string) error {
	if f.lines < 0 {
		return fmt.Errorf("--lines %d: must be positive, or 0 for all", f.lines)
	}
	if f.node == "" && c.Flags().Changed("inventory") {
		return f.chooseNode(args)
	}
	return nil
}

// chooseNode selects the inventory's server for the argument "server". Any other role is ambiguous, and needs --node.
func (f *logFlags) chooseNode(args []string) error {
	v, err := inventory.Read(f.file)
	if err != nil {
		return err
	}
	if len(args) == 1 && args[0] == installer.RoleServer {
		f.node = v.Server().Name
		return nil
	}
	names := make([]string, 0, len(v.Hosts))
	for i := range v.Hosts {
		names = append(names, v.Hosts[i].Name)
	}
	return fmt.Errorf("--inventory %s: select a host with --node: %s", f.file, strings.Join(names, ", "))
}

// logsOfNode shows the log of another host: through the cluster, unless an inventory is given.
func (cc clusterCommands) logsOfNode(c *cobra.Command, f *logFlags, args []string) error {
	ctx := c.Context()
	if c.Flags().Changed("inventory") {
		return install.Logs(ctx, cc.App, f.file, f.node, daemonlog.Query{Lines: f.lines, Follow: f.follow})
	}
	q := client.DaemonLogOptions{Lines: f.lines, Follow: f.follow}
	if len(args) > 0 && isRole(args[0]) {
		q.Role = args[0]
	}
	log, err := cc.openDaemonLog(ctx, f.node, q)
	if err != nil {
		if _, missing := os.Stat(f.file); missing != nil || ctx.Err() != nil {
			return err
		}
		_, _ = fmt.Fprintf(cc.Err, "using SSH and %s, because the cluster cannot provide the log: %v\n", f.file, err)
		return install.Logs(ctx, cc.App, f.file, f.node, daemonlog.Query{Lines: f.lines, Follow: f.follow})
	}
	defer func() { _ = log.Close() }() // read-only
	if _, err := io.Copy(cc.Out, log); err != nil && ctx.Err() == nil {
		return fmt.Errorf("the log of %s was interrupted; its daemon or the server may have stopped: %w", f.node, err)
	}
	return nil
}

func (cc clusterCommands) openDaemonLog(ctx context.Context, name string, q client.DaemonLogOptions) (io.ReadCloser, error) {
	cn, err := cc.Target.Connect()
	if err != nil {
		return nil, err
	}
	log, err := cn.API.OpenDaemonLog(ctx, name, q)
	if err != nil {
		return nil, cn.Check(err)
	}
	return log, nil
}
