package daemoncmd

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func (dc commands) serverCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "server",
		Short: "Run a server without a local node, or manage the servers",
		Long: "Run the API server and scheduler, with a proxy for sandbox traffic unless --proxy-addr is empty.\n\n" +
			"Hosts join and connect on --cluster-addr. Sandboxes run on the nodes that join, and the first node\n" +
			"builds the default template.\n\n" +
			"With three servers, any one can fail. Add one with `cloister token create --role server`.",
		Example: "  cloister server --detach\n" +
			"  cloister server --proxy-addr ''   # proxies run on other hosts\n" +
			"  cloister token create             # prints the join command for other hosts\n" +
			"  cloister server ls",
		Args: command.Exactly(0, "no arguments"),
	}
	c.AddCommand(dc.serverList(), dc.serverApprove(), dc.serverRemove(), dc.serverStepDown(), dc.serverRecover())
	return dc.starts(c, &startFlags{}, func(cfg *config.Config) (daemon.Roles, error) {
		return daemon.Roles{Server: true, Proxy: cfg.ProxyAddr != ""}, nil
	})
}
