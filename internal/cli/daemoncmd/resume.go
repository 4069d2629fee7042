package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

func (dc commands) resumeCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "resume",
		Short: "Start this host's daemon with its previous settings",
		Long: "Start this host's role in the background, with the flags, variables and env file of its last start.\n\n" +
			"If a systemd service is enabled, this starts the service. A host that was waiting for others after\n" +
			"`cloister launch` continues to wait. If the daemon is already starting, the command waits for it.",
		Example: "  sudo cloister resume",
		Args:    command.Exactly(0, "no arguments"),
	}
	config.Flags(c.Flags())
	c.Flags().VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Hidden || !slices.Contains([]string{"data-dir", "config", "help"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := dc.load(c.Flags(), nil, config.Start.Merge)
		if err != nil {
			return err
		}
		if os.Geteuid() != 0 {
			return errors.New("`cloister resume` creates network namespaces and cgroups: run it as root (sudo cloister resume)")
		}
		if h, runs := datadir.HolderOf(s.DataDir); runs {
			_, _ = fmt.Fprintf(dc.Err, "process %d is already running on %s\n", h.PID, s.DataDir)
			if awaitStart(c.Context(), s.DataDir, h.PID) || c.Context().Err() != nil {
				return c.Context().Err()
			}
		}
		if err := checkDataExists(s.at); err != nil {
			return err
		}
		if s.start.Command, err = resumeCommandOf(c.Context(), s); err != nil {
			return err
		}
		s.start.Background = true
		return dc.startBackground(c.Context(), s, background{})
	}
	return c
}

// resumeCommandOf returns the command that restarts the daemon. Version 0.1 and a restored backup have no stored start.
func resumeCommandOf(ctx context.Context, s *settings) (string, error) {
	is, err := join.ReadState(s.DataDir)
	switch {
	case err != nil:
		return "", err
	case discovery.WasLaunched(s.DataDir): // `run` does not retry a host that was rejected
		return "launch", nil
	case s.unit().InUse(ctx):
		return s.lastCommand(), nil
	case s.last.Command != "":
		return s.last.Command, nil
	case is.Role != "":
		return "run", nil
	}
	return "", &command.StateError{Err: fmt.Errorf("nothing was started on %s yet: use `cloister up`, `cloister launch` or `cloister join`", s.DataDir)}
}

const startPollInterval = 100 * time.Millisecond

// awaitStart waits until a running daemon has started. It returns false if the process exits first.
func awaitStart(ctx context.Context, dataDir string, pid int) bool {
	for !hasStarted(ctx, datadir.SocketPath(dataDir)) {
		_, held := datadir.HolderOf(dataDir)
		_, gone := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)) // a launched host briefly releases the lock
		if !held && gone != nil || !retry.Wait(ctx, startPollInterval) {
			return false
		}
	}
	return true
}

// hasStarted reports whether a daemon is ready, or only waits for other hosts.
func hasStarted(ctx context.Context, socket string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://cloister/readyz", nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}).RoundTrip(req)
	if err != nil {
		return false
	}
	if _ = resp.Body.Close(); resp.StatusCode != http.StatusServiceUnavailable {
		return true
	}
	api := client.NewLocal(socket)
	defer api.Close()
	if host, err := api.GetLocalHost(ctx); err == nil && host.Waits != "" {
		return true
	}
	if all, err := api.ListServers(ctx); err == nil { // without a leader, its proxy has no routing table
		_, led := all.Leader()
		return !led
	}
	st, err := api.GetStatus(ctx)
	return err == nil && st.Member != nil && st.Member.Role == "proxy" && st.Ready // likewise without its server
}
