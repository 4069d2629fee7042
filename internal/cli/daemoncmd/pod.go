package daemoncmd

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/kube"
	"github.com/cloister-dev/cloister/internal/lib/telemetry"
)

// pod is the main process of a pod of the Helm chart.
type pod struct {
	commands

	release, server string
	servers         int
	// resolver is set when the process runs on the host instead of in its container.
	resolver string
}

func (dc commands) podCommand() *cobra.Command {
	p := &pod{commands: dc}
	c := &cobra.Command{
		Use:       "pod server|node|proxy|guard|purge",
		Short:     "Run a pod of the Helm chart",
		Example:   "  cloister pod node --release cloister --server cloister-servers.cloister.svc.cluster.local:3003",
		Hidden:    true,
		ValidArgs: []string{"server", "node", "proxy", "guard", "purge"},
		Args:      cobra.MatchAll(command.Exactly(1, "the pod's role"), cobra.OnlyValidArgs),
		RunE:      func(c *cobra.Command, args []string) error { return p.start(c, args[0]) },
	}
	c.Flags().StringVar(&p.release, "release", "", "`prefix` of the names of the Kubernetes objects")
	c.Flags().StringVar(&p.server, "server", "", "`HOST:PORT` of the servers")
	c.Flags().IntVar(&p.servers, "servers", 1, "`number` of servers")
	c.Flags().StringVar(&p.resolver, "resolver", "", "`HOST:PORT` of the cluster's DNS server")
	config.Flags(c.Flags())
	return c
}

func (p *pod) start(c *cobra.Command, role string) error {
	ctx := c.Context()
	switch {
	case role == "guard":
		kube.Guard(ctx, p.release, p.server, net.DefaultResolver.LookupHost)
		return nil
	case role == "purge":
		if _, running := datadir.HolderOf("/proc/1/root" + p.Target.DataDir); running { // the pod shares the host's PID namespace
			return fmt.Errorf("a daemon on this host still uses %s: run `helm uninstall` first", p.Target.DataDir)
		}
		return p.onHost(ctx, true, "down", "--purge", "--force")
	case role == "node" && p.resolver == "":
		resolver, err := kube.PodResolver()
		if err != nil {
			return err
		}
		return p.onHost(ctx, false, append(slices.Clip(p.Args), "--resolver", resolver)...)
	case role == "node":
		kube.UseResolver(p.resolver)
		if err := kube.LeavePod(); err != nil {
			return err
		}
	}
	s, err := p.load(c.Flags(), nil, forStart(false))
	if err != nil {
		return err
	}
	s.start.Command, s.inPod = role, true
	o := join.Options{Server: p.server, Role: role, Token: config.JoinToken(p.Environ), Version: p.Version, Notify: func(line string) { _, _ = fmt.Fprintln(p.Err, line) }}
	if role == "server" {
		return p.runServer(c, s, o)
	}
	if err := kube.JoinMember(ctx, s.Config, p.release, o); err != nil {
		return err
	}
	return p.startForeground(c, s, joinedRoles(role, s.Config), 0)
}

// onHost runs this binary on the host, from a directory next to the data directory.
func (p *pod) onHost(ctx context.Context, temporary bool, args ...string) error {
	binary := filepath.Clean(p.Target.DataDir) + "-bin/cloister"
	return (&kube.HostCommand{Binary: binary, Args: args, Environ: p.Environ, Output: p.Err, Temporary: temporary}).Run(ctx)
}

func (p *pod) runServer(c *cobra.Command, s *settings, o join.Options) (err error) {
	controller := &kube.Controller{Cluster: client.NewLocal(datadir.SocketPath(s.DataDir)), Release: p.release, Pod: s.NodeName, Version: p.Version, Servers: p.servers}
	defer controller.Cluster.Close()
	if controller.Kubernetes, err = kube.InCluster(net.JoinHostPort(p.Getenv("KUBERNETES_SERVICE_HOST"), p.Getenv("KUBERNETES_SERVICE_PORT"))); err != nil {
		return err
	}
	if controller.Log, err = telemetry.NewLogger(telemetry.Logging{Writer: p.Err, Level: s.LogLevel, Format: s.LogFormat}); err != nil {
		return err
	}
	if err := controller.JoinServer(c.Context(), s.Config, o); err != nil {
		return err
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(c.Context())
	defer stop()
	running.Go(func() { controller.Run(ctx) })
	return p.startForeground(c, s, joinedRoles(o.Role, s.Config), 0)
}
