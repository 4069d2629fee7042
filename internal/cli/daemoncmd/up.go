package daemoncmd

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func (dc commands) upCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "up",
		Short: "Run a single-host cluster",
		Long: "Run a server, node and proxy on this host.\n\n" +
			"The first start creates the admin key and builds the default template. Every start finishes by\n" +
			"running a command in a test sandbox. Sandboxes keep running when the daemon stops, and the next\n" +
			"start adopts them.\n\n" +
			"If no template exists and the build fails, a background start exits with code 6, unless try-sandbox\n" +
			"is false. The daemon keeps running, and retries the build.\n\n" +
			"To add hosts, run `cloister token create` here and `cloister join` there.\n\n" +
			"Without flags, a background start reuses the settings of the last start. If a systemd service is\n" +
			"enabled, it starts that service.",
		Example: "  cloister up --detach\n  cloister up --service\n  cloister up --config /etc/cloister.yaml",
		Args:    command.Exactly(0, "no arguments"),
	}
	var f startFlags
	f.registerEnvFile(c)
	f.registerService(c)
	c.Flags().BoolVar(&f.reload, "reload", false, "with --detach and --replace: reload a daemon that has this binary's path and the same flags")
	c = dc.starts(c, &f, func(cfg *config.Config) (daemon.Roles, error) {
		if cfg.ServerOnly && !c.Flags().Changed("server-only") { // the host's settings decide
			return daemon.Roles{Server: true, Proxy: cfg.ProxyAddr != ""}, nil
		}
		if cfg.ProxyAddr == "" {
			return daemon.Roles{}, &command.UsageError{Err: errors.New("proxy-addr is empty: `cloister up` runs a proxy; `cloister server` runs without one")}
		}
		return daemon.Roles{Server: true, Node: true, Proxy: true}, nil
	})
	return c
}
