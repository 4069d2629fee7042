package vms

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc commands) connect() *cobra.Command {
	return &cobra.Command{
		Use:               "connect NAME PORT",
		Short:             "Connect standard input and output to a VM's port",
		Example:           "  scp -o ProxyCommand='cloister vm connect web 22' notes.txt user@web:",
		Args:              command.Exactly(2, "a VM and a port"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			port, err := strconv.ParseUint(args[1], 10, 16)
			if err != nil {
				return &command.UsageError{Err: fmt.Errorf("port %q: must be a number", args[1])}
			}
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithCancel(c.Context())
			defer cancel()
			conn, err := cn.API.DialVM(ctx, args[0], int(port))
			if err != nil {
				return cn.Check(err)
			}
			defer func() { _ = conn.Close() }() // the copy below reports errors
			go func() { _, _ = io.Copy(conn, vc.In) }()
			_, err = io.Copy(vc.Out, conn)
			return err
		},
	}
}

func (vc commands) ssh() *cobra.Command {
	user, identity, options := "", "", []string{}
	c := &cobra.Command{
		Use:   "ssh NAME [-- COMMAND...]",
		Short: "Log in to a VM over SSH",
		Long: "Log in to a VM over SSH.\n\n" +
			"This runs the ssh client and tunnels it through the server, so the VM needs no reachable address.",
		Example: "  cloister vm ssh web\n" +
			"  cloister vm ssh web -- uname -a",
		Args: func(c *cobra.Command, args []string) error {
			if len(args) == 0 || args[0] == "" {
				return &command.UsageError{Err: fmt.Errorf("vm ssh: expected a VM; see `%s --help`", c.CommandPath())}
			}
			return nil
		},
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			args, err := command.LateFlags(c, args)
			if err != nil {
				return err
			}
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			v, err := cn.API.GetVM(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			vc.noteBooting(&v)
			self, err := os.Executable()
			if err != nil {
				return err
			}
			// Store the host key under the VM's ID, which unlike its name is never reused.
			line := []string{"-o", fmt.Sprintf("ProxyCommand='%s' vm connect %s %%p", self, v.ID), "-o", "HostKeyAlias=" + v.ID, "-o", "StrictHostKeyChecking=accept-new", "-l", cmp.Or(user, v.User, "user")}
			for _, o := range options {
				line = append(line, "-o", o)
			}
			if identity != "" {
				line = append(line, "-i", identity)
			}
			if args = args[1:]; len(args) > 0 && args[0] == "--" { // flag parsing stopped at the VM's name, before the --
				args = args[1:]
			}
			ssh := exec.CommandContext(c.Context(), "ssh", slices.Concat(line, []string{v.Name}, args)...) //nolint:gosec // the arguments come from the user
			ssh.Env = append(os.Environ(), vc.Target.Environment()...)
			ssh.Stdin, ssh.Stdout, ssh.Stderr = vc.In, vc.Out, vc.Err
			err = ssh.Run()
			if ended, ok := errors.AsType[*exec.ExitError](err); ok {
				return &clientconn.ExitError{Code: ended.ExitCode()}
			}
			return err
		},
	}
	c.Flags().StringVarP(&user, "user", "u", user, "`user` to log in as (default: the user created at first boot)")
	c.Flags().StringVarP(&identity, "identity", "i", "", "private key `file` (default: chosen by ssh)")
	c.Flags().StringArrayVar(&options, "ssh-option", nil, "ssh `option`, such as ForwardAgent=yes (repeatable)")
	c.Flags().SetInterspersed(false)
	return c
}

// noteBooting explains on a terminal why the connection may take long.
func (vc commands) noteBooting(v *client.VM) {
	if f, ok := vc.Err.(*os.File); ok && term.IsTerminal(int(f.Fd())) && v.Readiness == "booting" {
		vc.Notes("VM " + v.Name + " is still booting; waiting for its SSH server")
	}
}
