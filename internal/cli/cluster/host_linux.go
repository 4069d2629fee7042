package cluster

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/cli/install"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// hostCommands returns the commands that read this host's files or daemon.
func (cc clusterCommands) hostCommands() []*cobra.Command {
	return []*cobra.Command{cc.inspectCommand(), cc.doctorCommand(), cc.waitCommand(), cc.primeCommand(), cc.logsCommand(), cc.certCommand()}
}

// runsRole makes the command node or proxy start that role.
func (nc nodeCommands) runsRole(c *cobra.Command) *cobra.Command {
	return daemoncmd.RunsRoles(nc.App, c, daemon.Roles{Node: c.Name() == "node", Proxy: c.Name() == "proxy"})
}

func (cc clusterCommands) withStopReason(err error) error {
	return daemoncmd.WithStopReason(err, cc.Target.DataDir)
}

func (cc clusterCommands) welcome(ctx context.Context, cn *clientconn.Conn, st client.Status) error {
	return install.Welcome(ctx, cc.App, cn, st)
}

// localState returns the local daemon's view of this host and its peers.
func (cc clusterCommands) localState(ctx context.Context) (client.LocalHost, error) {
	if !cc.Target.Root {
		return client.LocalHost{}, errors.New("this command queries the local daemon: run it as root on that host (sudo cloister)")
	}
	return daemoncmd.LocalState(ctx, cc.Target.Socket())
}

// ownNode returns the ID of this host's node, or "".
func (nc nodeCommands) ownNode() string {
	h, _ := datadir.HolderOf(nc.Target.DataDir)
	return string(h.Node)
}
