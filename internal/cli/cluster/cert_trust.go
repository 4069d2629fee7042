//go:build linux

package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

func (cc clusterCommands) certTrust(dir func() string) *cobra.Command {
	var remove bool
	c := &cobra.Command{
		Use:   "trust",
		Short: "Add the local CA to this host's trust stores",
		Long: "Add the local CA to the system trust store.\n\n" +
			"If `certutil` is installed, also add it to Chromium and Firefox for the calling user (with sudo, the\n" +
			"user who ran sudo). Browsers can then open https://PORT-ID.cloister.localhost:3002. To undo this,\n" +
			"use --remove or `cloister down --purge`.",
		Example: "  sudo cloister cert trust\n" +
			"  sudo cloister cert trust --remove",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if !cc.Target.Root {
				return errors.New("`cloister cert trust` changes the system trust store: run it as root (sudo cloister cert trust)")
			}
			if remove {
				t, err := preflight.DistrustCA(c.Context(), dir())
				if err != nil {
					return err
				}
				return cc.printTrust(t, "removed from")
			}
			ca, err := auth.OpenCA(dir(), "Cloister")
			if err != nil {
				return err
			}
			t, err := preflight.TrustCA(c.Context(), dir(), "cloister-"+command.ShortID(ca.Fingerprint()), ca.CertPEM(), cc.callerHome())
			if err != nil {
				return err
			}
			if len(t.Databases) == 0 {
				_, _ = fmt.Fprintln(cc.Err, "no browser trust store was changed: this needs `certutil` (apt-get install libnss3-tools) and a browser that has been started once")
			}
			if len(ca.Domains()) == 0 {
				_, _ = fmt.Fprintln(cc.Err, "this CA was created by an older version and can sign for any name: keep its key, ca-key.pem, private")
			}
			return cc.printTrust(t, "trusted by")
		},
	}
	c.Flags().BoolVar(&remove, "remove", false, "remove the CA from all trust stores")
	return c
}

func (cc clusterCommands) printTrust(t preflight.Trust, what string) error {
	return cc.Print(t, func(w io.Writer) {
		for _, place := range append(t.Anchors, t.Databases...) {
			command.Row(w, what, place)
		}
	})
}

// callerHome returns the home directory of the calling user, or under sudo of the user who ran it.
func (cc clusterCommands) callerHome() string {
	for _, kv := range cc.Environ {
		if name, ok := strings.CutPrefix(kv, "SUDO_USER="); ok && name != "" {
			if u, err := user.Lookup(name); err == nil {
				return u.HomeDir
			}
		}
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "/root"
	}
	return home
}
