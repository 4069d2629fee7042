package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// certPollInterval is the polling interval during a renewal or rotation. renewTimeout is the timeout for a renewal.
const (
	certPollInterval = time.Second
	renewTimeout     = 30 * time.Second
)

func (cc clusterCommands) certList() *cobra.Command {
	return &cobra.Command{
		Use:   "ls",
		Short: "List the cluster's certificates",
		Long: "List the certificates of the cluster CA, the server and the joined hosts, with their expiry. With the\n" +
			"setting acme or tls-cert, the public certificate is listed too.\n\n" +
			"All but tls-cert renew automatically. If a renewal is overdue, the last column shows why.",
		Example: "  cloister cert ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListCertificates(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return cc.printCertificates(all)
		},
	}
}

func (cc clusterCommands) printCertificates(all client.Certificates) error {
	return cc.Print(all, func(w io.Writer) {
		command.Row(w, "ROLE", "ID", "NAME", "UNTIL", "")
		for _, one := range all.Certificates {
			command.Row(w, one.Role, one.ID, clientconn.Printable(one.Name), one.ExpiresAt.UTC().Format(time.DateTime), one.Warning)
		}
		if p := all.Public; p != nil {
			until := "-"
			if !p.ExpiresAt.IsZero() {
				until = p.ExpiresAt.UTC().Format(time.DateTime)
			}
			command.Row(w, "public", p.Source, p.Name, until, p.Warning)
		}
		if all.Stage != "" {
			_, _ = fmt.Fprintln(w, "\n"+stageText(all))
		}
	})
}

// stageText describes the progress of a CA rotation.
func stageText(all client.Certificates) string {
	text := "The CA is being rotated: "
	switch all.Stage {
	case "":
		return "The CA was rotated: only the new CA is trusted."
	case "spreading":
		text += "hosts are adding the new CA to their trusted CAs."
	default:
		text += "hosts are getting certificates from the new CA; the old CA is trusted until all have one."
	}
	if len(all.Waiting) > 0 {
		text += " Waiting for " + strings.Join(all.Waiting, ", ") + "."
	}
	return text
}

func (cc clusterCommands) certRenew() *cobra.Command {
	return &cobra.Command{
		Use:   "renew [MEMBER...]",
		Short: "Renew the certificates of cluster members now",
		Long: "Renew the certificates of the named members, or of all members and the server, over their existing\n" +
			"connections.\n\n" +
			"Certificates renew automatically, so you need this only if a key may have leaked. Running sandboxes\n" +
			"are not affected.",
		Example:           "  cloister cert renew\n  cloister cert renew node-1",
		ValidArgsFunction: cc.Complete(0, certificateNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			before, err := cn.API.ListCertificates(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			if _, err := cn.API.RenewCertificates(c.Context(), client.RenewCertificatesRequest{Members: args}); err != nil {
				return cn.Check(err)
			}
			all, late, err := awaitRenewed(c.Context(), cn, before, args)
			if err != nil {
				return err
			}
			if err := cc.printCertificates(all); err != nil || len(late) == 0 {
				return err
			}
			return &command.StateError{Err: fmt.Errorf("not renewed yet: %s; offline hosts renew when they reconnect, and hosts on earlier versions renew on their normal schedule", strings.Join(late, ", "))}
		},
	}
}

// certificateNames completes the members whose certificates can be renewed.
func certificateNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListCertificates(ctx)
	var out []string
	for _, one := range all.Certificates {
		if one.Role != "authority" {
			out = append(out, one.Name+"\t"+one.Role+" "+one.ID)
		}
	}
	return out, err
}

// awaitRenewed waits until the certificates differ from before. After renewTimeout it returns the members that are still unchanged.
func awaitRenewed(ctx context.Context, cn *clientconn.Conn, before client.Certificates, who []string) (all client.Certificates, late []string, err error) {
	until := time.Now().Add(renewTimeout)
	for {
		if all, err = cn.API.ListCertificates(ctx); err != nil {
			return all, nil, cn.Check(err)
		}
		late = nil
		for _, old := range before.Certificates {
			asked := len(who) == 0 || slices.Contains(who, old.Name) || slices.Contains(who, old.ID) || slices.Contains(who, old.Role+"/"+old.ID)
			if asked && old.Role != "authority" && slices.Contains(all.Certificates, old) {
				late = append(late, old.Name)
			}
		}
		if len(late) == 0 || time.Now().After(until) {
			return all, late, nil
		}
		if err := sleep(ctx, certPollInterval); err != nil {
			return all, late, err
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

func (cc clusterCommands) certRotate() *cobra.Command {
	var finish, wait, yes bool
	c := &cobra.Command{
		Use:   "rotate",
		Short: "Rotate the cluster CA",
		Long: "Rotate the CA that signs the certificates of cluster members.\n\n" +
			"The server creates a new CA, has all hosts trust it, reissues their certificates, and drops the old\n" +
			"CA. This takes under a minute, continues after a restart, and does not affect running sandboxes.\n" +
			"Hosts on earlier versions follow at their next renewal, within a day.\n\n" +
			"The old CA stays trusted as long as an offline host could still reconnect with its old certificate.\n" +
			"--finish stops waiting, and such hosts must rejoin with a new token. Join tokens created before the\n" +
			"rotation completes become invalid.",
		Example: "  cloister cert rotate --wait\n  cloister cert rotate --finish",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if !yes {
				if err := cc.Confirm(c.Context(), "Rotate the CA of all hosts?"); err != nil {
					return err
				}
			}
			cn, err := cc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.RotateCA(c.Context(), client.RotateCARequest{Finish: finish})
			if err != nil {
				return cn.Check(err)
			}
			if wait {
				if all, err = cc.awaitRotated(c.Context(), cn, all); err != nil {
					return err
				}
			}
			return cc.printCertificates(all)
		},
	}
	c.Flags().BoolVar(&finish, "finish", false, "stop waiting for offline hosts; they must rejoin")
	c.Flags().BoolVar(&wait, "wait", false, "wait until the rotation is complete")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	return c
}

// awaitRotated prints the progress of a CA rotation until it completes.
func (cc clusterCommands) awaitRotated(ctx context.Context, cn *clientconn.Conn, all client.Certificates) (client.Certificates, error) {
	for last := ""; all.Stage != ""; {
		if text := stageText(all); text != last {
			last = text
			_, _ = fmt.Fprintln(cc.Err, text)
		}
		if err := sleep(ctx, certPollInterval); err != nil {
			return all, errors.Join(err, errors.New("the rotation continues in the background: `cloister cert ls` shows its progress"))
		}
		next, err := cn.API.ListCertificates(ctx)
		if err != nil {
			return all, cn.Check(err)
		}
		all = next
	}
	return all, nil
}
