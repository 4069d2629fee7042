package vms

import (
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc commands) credential() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "credential",
		Short:   "Manage credentials for a single VM's console and SSH",
		Example: "  cloister vm credential create web ada --ttl 8h\n  cloister vm credential revoke web ada",
	}, vc.credentialCreate(), vc.credentialList(), vc.credentialRevoke())
}

func (vc commands) credentialCreate() *cobra.Command {
	ttl := 24 * time.Hour
	c := &cobra.Command{
		Use:   "create NAME WHO",
		Short: "Create a credential for a VM",
		Long: "Create a credential for a VM and print it. It is shown only once.\n\n" +
			"The credential grants access to that VM's console, screen and SSH until it expires, and to nothing\n" +
			"else. Use it as the SSH user name if the server has vm-ssh-addr set, or in place of an API key.",
		Example:           "  cloister vm credential create web ada --ttl 8h",
		Args:              command.Exactly(2, "a VM and a name for the credential's holder"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			if ttl < time.Second {
				return &command.UsageError{Err: errors.New("--ttl: must be at least 1s")}
			}
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			created, err := cn.API.CreateVMCredential(c.Context(), args[0], client.CreateVMCredentialRequest{Name: args[1], TTLSeconds: int64(ttl / time.Second)})
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(created, func(w io.Writer) {
				command.Row(w, created.Secret)
				_, _ = fmt.Fprintln(vc.Err, "Save the credential now: only its hash is stored. To connect with it:")
				if created.Link != "" {
					vc.Notes("  " + created.Link)
				}
				if host, port, err := net.SplitHostPort(created.SSHAddress); err == nil {
					_, _ = fmt.Fprintf(vc.Err, "  ssh -p %s %s@%s\n", port, created.Secret, host)
				}
				_, _ = fmt.Fprintf(vc.Err, "  CLOISTER_API_KEY=%s cloister vm console %s\n", created.Secret, args[0])
			})
		},
	}
	config.DurationVar(c.Flags(), &ttl, "ttl", ttl, "lifetime of the credential, such as 8h or 30d")
	return c
}

func (vc commands) credentialList() *cobra.Command {
	return &cobra.Command{
		Use:               "ls NAME",
		Aliases:           []string{"list"},
		Short:             "List a VM's credentials",
		Example:           "  cloister vm credential ls web",
		Args:              command.Exactly(1, "one VM"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListVMCredentials(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(all, func(w io.Writer) {
				command.Row(w, "NAME", "CREATED", "EXPIRES")
				for _, one := range all {
					ends := command.Expiry(one.ExpiresAt)
					if time.Now().Before(one.ExpiresAt) {
						ends = command.In(one.ExpiresAt)
					}
					command.Row(w, clientconn.Printable(one.Name), command.Ago(one.CreatedAt), ends)
				}
			})
		},
	}
}

func (vc commands) credentialRevoke() *cobra.Command {
	return &cobra.Command{
		Use:               "revoke NAME WHO",
		Aliases:           []string{"rm"},
		Short:             "Revoke a credential and close its connections",
		Example:           "  cloister vm credential revoke web ada",
		Args:              command.Exactly(2, "a VM and the name of its credential"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			return vc.Each(c.Context(), args[1:], func(cn *clientconn.Conn, who string) error {
				return cn.API.RevokeVMCredential(c.Context(), args[0], who)
			})
		},
	}
}
