package daemoncmd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// launchFlags are the flags of `cloister launch` other than settings.
type launchFlags struct {
	discovery.Options
	startFlags
}

func (dc commands) launchCommand() *cobra.Command {
	var f launchFlags
	c := &cobra.Command{
		Use:   "launch --id N --token TOKEN [HOST...]",
		Short: "Form a cluster by peer discovery, starting hosts in any order",
		Long: "Form a cluster by peer discovery, starting hosts in any order.\n\n" +
			"Give each host a unique --id and the same token. The token is a shared secret of at least 16\n" +
			"characters, and is never sent over the network. Host 1 creates the cluster, unless another host\n" +
			"already belongs to one. The others wait for it and join. A waiting host can create sandboxes locally.\n" +
			"If host 1 is unavailable, pass --create on host 2 or 3. Host 1 then joins like any other host.\n\n" +
			"Hosts 1 to 3 of a new cluster become servers, so that any one host can fail once all three have joined.\n" +
			"The token then grants all secrets of the cluster. `--servers 1` on host 1 creates a single server.\n\n" +
			"Each HOST is a peer to contact for discovery. One is enough; it may be this host, and need not be\n" +
			"running yet. A host that is launched again resumes its previous role. On a systemd host, --detach\n" +
			"installs a service, so that the host returns after a reboot.",
		Example: "  cloister launch --id 1 --detach   # generates a token and prints the command for the other hosts\n" +
			"  cloister launch --id 2 --token 'our own shared secret' --detach node1\n" +
			"  cloister status --peers",
	}
	fs := c.Flags()
	fs.Uint32Var(&f.Number, "id", 0, "unique `number` of this host, starting at 1")
	fs.StringVar(&f.Token, "token", "", "shared `secret` of all launched hosts [CLOISTER_JOIN_TOKEN]")
	fs.Uint32Var(&f.Servers, "servers", 0, "hosts with an --id up to this `number` become servers: 1, 3 or 5 (default: 3 for a new cluster)")
	fs.BoolVar(&f.Create, "create", false, "create the cluster on this host, unless it finds a cluster or host 1")
	f.register(c)
	f.registerNoService(c)
	fs.VisitAll(func(f *pflag.Flag) { // accept all settings, but document them only in the settings reference
		f.Hidden = f.Hidden || !slices.Contains([]string{"id", "token", "servers", "create", "detach", "no-service", "data-dir", "config", "help"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, hosts []string) error {
		f.Hosts = hosts
		return dc.launch(c, f)
	}
	return c
}

func (dc commands) launch(c *cobra.Command, f launchFlags) error {
	s, _, err := dc.loadForStart(c, &f.startFlags, false)
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return errors.New("`cloister launch` creates network namespaces and cgroups: run it as root (sudo cloister launch)")
	}
	if c.Flags().Changed("servers") && !slices.Contains([]uint32{1, 3, 5}, f.Servers) {
		return &command.UsageError{Err: fmt.Errorf("--servers %d: must be 1, 3 or 5", f.Servers)}
	}
	if f.Token == "" {
		f.Token = config.JoinToken(dc.Environ)
	}
	if !discovery.WasLaunched(s.DataDir) {
		if err := dc.newToken(&f); err != nil {
			return err
		}
	}
	f.Version, f.LogTo, s.start.Command = dc.Version, dc.Err, "launch"
	if err := stopToCreate(c.Context(), s, &f); err != nil {
		return err
	}
	if _, runs := datadir.HolderOf(s.DataDir); runs && f.events == 0 {
		return dc.launchAgain(c.Context(), s.Config, &f)
	}
	if f.detach {
		args := append([]string{fmt.Sprint("--id=", f.Number), "--token=" + f.Token}, f.Hosts...)
		if f.Servers > 0 {
			args = append(args, fmt.Sprint("--servers=", f.Servers))
		}
		if f.Create {
			args = append(args, "--create")
		}
		return dc.startBackground(c.Context(), s, background{install: true, noService: f.noService, args: args})
	}
	return dc.launchForeground(c, s, &f.Options, f.events)
}

// stopToCreate stops a daemon that waits for a cluster, if the host is now to create one. Its sandboxes continue to run.
func stopToCreate(ctx context.Context, s *settings, f *launchFlags) error {
	if !f.Create || f.events != 0 {
		return nil
	}
	if is, err := join.ReadState(s.DataDir); err != nil || !is.Running || is.Role != "" {
		return err
	}
	if err := discovery.Check(s.Config, f.Options); err != nil {
		return err
	}
	_, err := stop(ctx, s, daemon.StopTimeout(s.Config))
	return err
}

// newToken checks the flags of a first launch, and generates a token for the host that creates the cluster if it has none.
func (dc commands) newToken(f *launchFlags) error {
	switch {
	case f.Number == 0:
		return &command.UsageError{Err: errors.New("launch: --id N is required and must be unique for each host; host 1 creates the cluster")}
	case f.Token != "":
		return nil
	case f.Number != discovery.Founder && !f.Create:
		return &command.UsageError{Err: errors.New("launch: --token is required; use the same token as on the other hosts")}
	}
	f.Token = strings.ToLower(rand.Text())
	_, _ = fmt.Fprintf(dc.Err, "launch the other hosts, each with its own --id:\n\n  sudo cloister launch --id %d --token %s --detach %s\n\n", f.Number+1, f.Token, socket.OwnAddress(socket.DefaultRouteProbe))
	return nil
}

// launchAgain adds discovery peers to a host that is already running, and prints its state.
func (dc commands) launchAgain(ctx context.Context, cfg *config.Config, f *launchFlags) error {
	if err := discovery.Check(cfg, f.Options); err != nil {
		return err
	}
	if len(f.Hosts) > 0 {
		if err := discovery.ChangeTargets(ctx, cfg, client.ChangeTargetsRequest{Connect: f.Hosts}); err != nil {
			return err
		}
	}
	again := false
	if f.Token != "" {
		var err error
		if again, err = discovery.Readmit(ctx, cfg, f.Options); err != nil {
			return err
		}
	}
	m, err := LocalState(ctx, filepath.Join(cfg.DataDir, "cloister.sock")) // the settings may select another directory than other commands use
	if err != nil {
		return err
	}
	return dc.Print(m, func(w io.Writer) {
		state := "already running"
		switch {
		case again:
			state = "rejoined the cluster; workloads from before its removal are killed"
		case m.Waits != "":
			state = m.Waits
		}
		command.Row(w, fmt.Sprintf("host %d (%s): %s", m.Number, m.Name, state))
	})
}

// launchForeground waits for the cluster, then runs this host's role in the foreground.
func (dc commands) launchForeground(c *cobra.Command, s *settings, o *discovery.Options, events int) error {
	systemd.AbortOnCrash(dc.Environ)
	notify := dc.showStart(command.NewProgress(dc.Err))
	if events != 0 {
		fd, err := syscall.Dup(events) // startForeground also writes to the original, and closes it
		if err != nil {
			return fmt.Errorf("duplicate the start events descriptor: %w", err)
		}
		syscall.CloseOnExec(fd)
		pipe := os.NewFile(uintptr(fd), "waits")
		defer func() { _ = pipe.Close() }() // the reader waits until it is closed
		notify = sendEvents(pipe)
	}
	o.Notify = func(waits string) {
		e := daemon.Event{Waits: waits}
		if err := s.saveStart(); err != nil { // the host may wait a long time before it is ready
			e.Message = err.Error()
		}
		systemd.NotifyReady(waits) // the boot must not wait for other hosts
		notify(e)
	}
	o.Warn = func(message string) { notify(daemon.Event{Message: message}) }
	o.RunNode = func(ctx context.Context, held *datadir.Lock, ready func(http.Handler)) error {
		return daemon.RunUnjoined(ctx, s.Config, held, daemon.Options{Version: dc.Version, LogTo: dc.Err}, ready)
	}
	if err := discovery.Run(c.Context(), s.Config, *o); err != nil {
		return err
	}
	roles, err := daemon.RolesOf(s.Config)
	if err != nil {
		return err
	}
	return dc.startForeground(c, s, roles, events)
}
