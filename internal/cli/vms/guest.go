package vms

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/guestcmd"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// remotePath matches NAME:PATH, with no slash before the colon.
var remotePath = regexp.MustCompile(`(?s)^([a-z0-9][a-z0-9-]*):(.*)$`)

// guestCommands configures exec, shell and cp for VMs, which run the same agent as sandboxes.
func (vc commands) guestCommands() *guestcmd.GuestType {
	return &guestcmd.GuestType{
		App: vc.App, Group: "vm", Kind: "VM", Ref: "NAME", ExampleRef: "web", Path: remotePath, Names: vmNames, User: "the user created at first boot", Dir: "the user's home",
		Open: vc.open,
	}
}

func (vc commands) open(ctx context.Context, name, user string) (*clientconn.Guest, error) {
	cn, err := vc.Target.Connect()
	if err != nil {
		return nil, err
	}
	v, err := cn.API.GetVM(ctx, name)
	if err != nil {
		return nil, cn.Check(err)
	}
	if v.State == "paused" || v.State == "suspended" {
		return nil, &command.StateError{Err: fmt.Errorf("VM %s is %s (%s): run `cloister vm resume %s` first", v.Name, v.State, clientconn.Printable(v.Reason), v.Name)}
	}
	g, err := cn.Guest(ctx, v.ID, user)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, g.URL+"/health", http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := g.Do(req)
	if err != nil {
		return nil, fmt.Errorf("the agent in VM %s is not responding: the guest may still be booting (see `cloister vm console %s`); "+
			"without cloud-init, start the agent with `cloister vm agent | cloister vm ssh %s -- sudo sh` (%w)", v.Name, v.Name, v.Name, err)
	}
	return g, resp.Body.Close()
}

func (vc commands) agent() *cobra.Command {
	return &cobra.Command{
		Use:   "agent",
		Short: "Print the script that starts the guest agent in a VM",
		Long: "Print the script that starts the guest agent in a VM.\n\n" +
			"Use it for guests without cloud-init, and for VMs created by earlier versions, which get the agent's\n" +
			"disk at their next start. Run the script as root on every boot.",
		Example: "  cloister vm agent | cloister vm ssh web -- sudo sh",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(*cobra.Command, []string) error {
			_, err := io.WriteString(vc.Out, vmidentity.StartScript())
			return err
		},
	}
}

func (vc commands) password() *cobra.Command {
	file := ""
	c := &cobra.Command{
		Use:               "password NAME",
		Short:             "Reset the password of a VM's user",
		Long:              "Set a new password for the user that was created at first boot. The guest agent must be running.\n\nA generated password is printed.",
		Example:           "  cloister vm password web\n  cloister vm password web --from-file secret.txt",
		Args:              command.Exactly(1, "one VM"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			var req client.SetVMPasswordRequest
			if file != "" {
				raw, err := vc.ReadFile(file, 1<<10)
				if err == nil {
					raw, err = textfile.Decode(raw)
				}
				if err != nil {
					return &command.UsageError{Err: fmt.Errorf("%s: %w", file, err)}
				}
				req.Password = strings.TrimRight(string(raw), "\n")
			}
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			login, err := cn.API.SetVMPassword(c.Context(), args[0], req)
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(login, func(w io.Writer) {
				if command.Row(w, "user", login.User); req.Password == "" {
					command.Row(w, "password", login.Password)
				}
			})
		},
	}
	c.Flags().StringVar(&file, "from-file", "", "`file` with the new password, or - for standard input (default: generate one)")
	return c
}
