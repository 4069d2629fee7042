package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// sshFlags are the flags of `sandbox ssh`.
type sshFlags struct {
	user       string
	options    []string
	tty, stdio bool
}

func (sc sandboxCommands) sandboxSSH() *cobra.Command {
	var flags sshFlags
	c := &cobra.Command{
		Use:   "ssh [USER@]ID [-- COMMAND...]",
		Short: "Log in to a sandbox over SSH",
		Long: "Log in to a sandbox over SSH.\n\n" +
			"This runs the ssh client and tunnels it through the API, so the image needs no SSH server and no keys. " +
			"As with ssh, the sandbox's shell interprets the command. For scp, rsync, git and editors, see `cloister ssh-config`.",
		Example: "  cloister sandbox ssh inx8o7vmx4f993ay4qv0\n" +
			"  cloister sandbox ssh root@inx8o7vmx4f993ay4qv0 -- uname -a",
		Args: func(c *cobra.Command, args []string) error {
			return command.Exactly(1, "a sandbox ID")(c, args[:min(1, len(args))])
		},
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) error {
			args, err := command.LateFlags(c, args)
			if err != nil {
				return err
			}
			user, id, err := parseDestination(args[0])
			if err != nil {
				return &command.UsageError{Err: err}
			}
			flags.user = cmp.Or(flags.user, user)
			if args = args[1:]; len(args) > 0 && args[0] == "--" { // flag parsing stopped at the ID
				args = args[1:]
			}
			if !flags.stdio {
				return sc.runSSH(c.Context(), id, flags, args)
			}
			if len(args) > 0 {
				return &command.UsageError{Err: errors.New("--stdio takes no command: pass it to the SSH client")}
			}
			return sc.proxySSH(c.Context(), id, flags.user)
		},
	}
	c.Flags().StringVarP(&flags.user, "user", "u", "", "`user` to log in as (default: the template's user)")
	c.Flags().BoolVarP(&flags.tty, "tty", "t", false, "run the command on a terminal")
	c.Flags().StringArrayVar(&flags.options, "ssh-option", nil, "ssh `option`, such as DynamicForward=1080 (repeatable)")
	c.Flags().BoolVar(&flags.stdio, "stdio", false, "carry SSH on standard input and output, as a ProxyCommand")
	c.Flags().SetInterspersed(false)
	return c
}

// parseDestination parses [USER@]ID[.cloister]. An empty user is the template's.
func parseDestination(text string) (user, id string, err error) {
	if len(text) > 1 && text[0] == '\'' && text[len(text)-1] == '\'' { // from a client that starts the ProxyCommand without a shell
		text = text[1 : len(text)-1]
	}
	at := strings.LastIndex(text, "@")
	user, id = text[:max(at, 0)], strings.TrimSuffix(text[at+1:], sshDomain)
	if user == sshDefaultUser {
		user = ""
	}
	_, err = types.ParseSandboxID(id)
	return user, id, err
}

func (sc sandboxCommands) proxySSH(ctx context.Context, id, user string) error {
	cn, err := sc.Target.Connect()
	if err != nil {
		return err
	}
	conn, err := cn.API.DialSandboxSSH(ctx, id, user)
	if err != nil {
		return withProjectHint(ctx, cn, id, err)
	}
	return sc.joinStdio(conn)
}

func (sc sandboxCommands) runSSH(ctx context.Context, id string, flags sshFlags, remote []string) error {
	proxy, err := sc.proxyCommand(flags.user + "@" + id)
	if err != nil {
		return err
	}
	var args []string
	// A shared connection could belong to another user, because the user is a part of the proxy command.
	for _, option := range slices.Concat(flags.options, sshOptions(), []string{"ControlPath none", "ProxyCommand " + proxy}) {
		args = append(args, "-o", option)
	}
	if flags.tty {
		args = append(args, "-tt")
	}
	ssh := exec.CommandContext(ctx, "ssh", slices.Concat(args, []string{"--", id + sshDomain}, remote)...)
	ssh.Env = append(os.Environ(), sc.Target.Environment()...)
	ssh.Stdin, ssh.Stdout, ssh.Stderr = sc.In, sc.Out, sc.Err
	ssh.Cancel = func() error { return ssh.Process.Signal(os.Interrupt) } // so that it restores the terminal
	err = ssh.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%w: install the OpenSSH client, or use `cloister sandbox shell`", err)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return &clientconn.ExitError{Code: exit.ExitCode()}
	}
	return err
}
