package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// LocalState queries the daemon at a Unix socket for its view of the host and its peers.
func LocalState(ctx context.Context, path string) (client.LocalHost, error) {
	local := clientconn.NewLocal(path, "cloister resume")
	defer local.Close()
	m, err := local.API.GetLocalHost(ctx)
	if err != nil {
		return m, WithStopReason(local.Check(err), filepath.Dir(path))
	}
	return m, nil
}

// WithStopReason adds to an UnreachableError the recorded reason why the local daemon stopped.
func WithStopReason(err error, dataDir string) error {
	away, ok := errors.AsType[*clientconn.UnreachableError](err)
	if !ok {
		return err
	}
	away.Why = discovery.WhyStopped(dataDir)
	if cause := store.Damage(datadir.StoreDir(dataDir)); cause != "" {
		away.Why = cause + ": " + store.RepairAdvice
	}
	if removed := daemon.CheckNotRemoved(dataDir); removed != nil {
		away.Why = removed.Error()
	}
	if main := (config.Host{}).Main(); main.DataDir == dataDir {
		if missing, ok := errors.AsType[*command.StateError](checkDataExists(main)); ok {
			away.Why = missing.Error()
		}
	}
	return err
}

func (dc commands) connectCommand() *cobra.Command {
	var req client.ChangeTargetsRequest
	c := dc.targetsCommand(&cobra.Command{
		Use:   "connect HOST...",
		Short: "Add discovery peers to a launched host",
		Long: "Add discovery peers to a launched host.\n\n" +
			"The host connects to them now, and again whenever a connection is lost. They need not exist yet. It\n" +
			"also connects to the peers that it has discovered, unless --replace discards them.",
		Example: "  sudo cloister connect node2 192.0.2.7",
		Args:    command.OneOrMore("hosts"),
	}, func(hosts []string) client.ChangeTargetsRequest { req.Connect = hosts; return req })
	c.Flags().BoolVar(&req.Replace, "replace", false, "replace all configured and discovered peers with these")
	return c
}

func (dc commands) forgetCommand() *cobra.Command {
	return dc.targetsCommand(&cobra.Command{
		Use:   "forget HOST...",
		Short: "Remove discovery peers from a launched host",
		Long: "Remove discovery peers from a launched host.\n\n" +
			"The peers stay in the cluster. To remove one from the cluster, use `cloister node rm`.",
		Example: "  sudo cloister forget node2",
		Args:    command.OneOrMore("hosts"),
	}, func(hosts []string) client.ChangeTargetsRequest { return client.ChangeTargetsRequest{Forget: hosts} })
}

// targetsCommand makes c change this host's discovery peers, whether or not the daemon is running.
func (dc commands) targetsCommand(c *cobra.Command, change func(hosts []string) client.ChangeTargetsRequest) *cobra.Command {
	config.Flags(c.Flags())
	c.Flags().VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Hidden || !slices.Contains([]string{"data-dir", "config", "help"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, hosts []string) error {
		s, err := dc.loadOrWarn(c.Flags())
		if err != nil {
			return err
		}
		cfg := s.Config
		if os.Geteuid() != 0 {
			return fmt.Errorf("`%s` changes files in %s: run it as root (sudo %s)", c.CommandPath(), cfg.DataDir, c.CommandPath())
		}
		return discovery.ChangeTargets(c.Context(), cfg, change(hosts))
	}
	return c
}
