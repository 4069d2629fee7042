//go:build linux

package sandboxes

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/node/volume/nfsserver"
)

// nfsExport is what `volume serve-nfs` prints.
type nfsExport struct {
	Directory string `json:"directory"`
	Address   string `json:"address"`
	Path      string `json:"path"`
}

func (vc volumeCommands) volumeServe() *cobra.Command {
	var listen, state string
	var clients []string
	c := &cobra.Command{
		Use:   "serve-nfs DIR",
		Short: "Serve a directory over NFS, for testing storage classes",
		Long: "Serve a directory over NFS until Ctrl-C, to test storage classes on several hosts.\n\n" +
			"Traffic is not encrypted and clients are not authenticated. Without --clients, any host that reaches\n" +
			"the address can read and change all files as root.\n\n" +
			"Requires root and the packages nfs-ganesha and nfs-ganesha-vfs.",
		Example: "  cloister volume serve-nfs /srv/volumes --listen 10.0.0.5",
		Args:    command.Exactly(1, "a directory"),
		RunE: func(c *cobra.Command, args []string) error {
			at, err := parseListen(listen)
			if err != nil {
				return err
			}
			dir, err := nfsserver.Check(args[0])
			if err != nil {
				return &command.UsageError{Err: fmt.Errorf("volume serve-nfs: %w", err)}
			}
			o, err := serveOptions(clients, state)
			if err != nil {
				return err
			}
			return nfsserver.Run(c.Context(), dir, at, o, func() error {
				systemd.NotifyReady("serving " + dir)
				if len(clients) > 0 && vc.Output == command.FormatTable {
					_, err := fmt.Fprintf(vc.Out, "serving %s on %s to %s\n", dir, at, strings.Join(clients, ", "))
					return err
				}
				return vc.Print(nfsExport{dir, at.String(), nfsserver.Export}, func(w io.Writer) { servedText(w, dir, at) })
			})
		},
	}
	c.Flags().StringVar(&listen, "listen", "127.0.0.1", "`address` to listen on, with an optional port")
	config.RestrictionVar(c.Flags(), &clients, "clients", "the only `addresses` that may mount the directory")
	c.Flags().StringVar(&state, "state-dir", "", "`directory` for the state that lets clients keep their locks across a restart")
	return c
}

func serveOptions(clients []string, state string) (o nfsserver.Options, err error) {
	for _, text := range clients {
		a, err := netip.ParseAddr(text)
		if err != nil || a.Zone() != "" {
			return o, &command.UsageError{Err: fmt.Errorf("--clients %q: expected IP addresses, such as 10.0.0.6,10.0.0.7", text)}
		}
		o.Clients = append(o.Clients, a)
	}
	if state == "" {
		return o, nil
	}
	if err := os.MkdirAll(state, 0o700); err != nil {
		return o, err
	}
	o.StateDir, err = nfsserver.Check(state)
	return o, err
}

func servedText(w io.Writer, dir string, at netip.AddrPort) {
	options := ""
	if at.Port() != nfsserver.Port {
		options = fmt.Sprintf(" -p options=port=%d", at.Port())
	}
	server := at.Addr().String()
	if at.Addr().IsUnspecified() {
		server = "ADDRESS"
	}
	_, _ = fmt.Fprintf(w, "%s is served on %s until Ctrl-C. For testing only: anyone who can reach that address can read and change all files.\n\n"+
		"  cloister storage-class create trial --driver nfs -p server=%s -p path=%s%s\n", dir, at, server, nfsserver.Export, options)
}

// parseListen parses an IP address with an optional port. It rejects host names, which can resolve to several addresses.
func parseListen(text string) (netip.AddrPort, error) {
	if at, err := netip.ParseAddrPort(text); err == nil && at.Port() > 0 {
		return at, nil
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return netip.AddrPort{}, &command.UsageError{Err: fmt.Errorf("--listen %q: expected an IP address of this host, such as 10.0.0.5 or 10.0.0.5:2049", text)}
	}
	return netip.AddrPortFrom(addr, nfsserver.Port), nil
}
