package guestcmd

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// argName describes the argument that selects a guest, for error messages.
func (p *GuestType) argName() string {
	if p.Ref == "ID" {
		return p.Kind + " ID"
	}
	return p.Kind
}

// execFlags are shared by exec and shell.
type execFlags struct {
	user, cwd string
	env       []string
}

func (f *execFlags) add(c *cobra.Command, p *GuestType) {
	c.Flags().StringVarP(&f.user, "user", "u", "", "`user` to run as (default: "+p.User+")")
	c.Flags().StringVarP(&f.cwd, "workdir", "w", "", "working `directory` (default: "+p.Dir+")")
	c.Flags().StringArrayVarP(&f.env, "env", "e", nil, "environment variable, as `KEY=VALUE` (repeatable)")
}

func (f *execFlags) config(cmd string, args ...string) (*process.ProcessConfig, error) {
	env, err := command.ParsePairs("environment variable", f.env)
	if err != nil {
		return nil, err
	}
	cfg := &process.ProcessConfig{Cmd: cmd, Args: args, Envs: env}
	if f.cwd != "" {
		cfg.Cwd = &f.cwd
	}
	return cfg, nil
}

// Exec returns the exec command.
func (p *GuestType) Exec() *cobra.Command {
	var flags execFlags
	var stdin bool
	c := &cobra.Command{
		Use:   "exec " + p.Ref + " -- COMMAND [ARG...]",
		Short: "Run a command in a " + p.Kind,
		Long: "Run a command in a " + p.Kind + " and exit with its exit code.\n\n" +
			"A single argument runs as a shell script. Several arguments run as one command with arguments. An\n" +
			"interrupt sends the command SIGTERM, then SIGKILL after 5 seconds.",
		Example: strings.NewReplacer("GROUP", p.Group, "REF", p.ExampleRef).Replace("  cloister GROUP exec REF -- python3 -c 'print(6*7)'\n" +
			"  cloister GROUP exec REF 'ls -l | head'\n" +
			"  tar -c src | cloister GROUP exec -i REF -- tar -x"),
		Args: func(c *cobra.Command, args []string) error {
			if len(args) < 2 || args[0] == "" {
				return &command.UsageError{Err: fmt.Errorf("%s exec: expected a %s and a command; see `%s --help`", p.Group, p.argName(), c.CommandPath())}
			}
			return nil
		},
		ValidArgsFunction: p.Complete(1, p.Names),
		RunE: func(c *cobra.Command, args []string) error {
			args, err := command.LateFlags(c, args)
			if err != nil {
				return err
			}
			g, err := p.Open(c.Context(), args[0], flags.user)
			if err != nil {
				return err
			}
			cfg, err := flags.config("/bin/bash", commandLine(args[1:])...)
			if err != nil {
				return err
			}
			req := &process.StartRequest{Process: cfg, Stdin: &stdin}
			var in io.Reader
			if stdin {
				in = p.In
			}
			g.Notify = func(text string) { _, _ = fmt.Fprintln(p.Err, "warning:", text) }
			return g.Run(c.Context(), req, in, p.Out, p.Err)
		},
	}
	flags.add(c, p)
	c.Flags().BoolVarP(&stdin, "stdin", "i", false, "forward standard input to the command")
	c.Flags().SetInterspersed(false)
	return c
}

// commandLine returns the arguments of a login shell. One argument is a script; several are a command, passed without further quoting.
func commandLine(args []string) []string {
	if len(args) > 1 && args[0] == "--" { // flag parsing stopped at the guest's ID, before the --
		args = args[1:]
	}
	if len(args) == 1 {
		return []string{"-l", "-c", args[0]}
	}
	return append([]string{"-l", "-c", `exec "$@"`, "bash"}, args...)
}

// Shell returns the shell command.
func (p *GuestType) Shell() *cobra.Command {
	var flags execFlags
	c := &cobra.Command{
		Use:               "shell " + p.Ref,
		Short:             "Open an interactive shell in a " + p.Kind,
		Example:           "  cloister " + p.Group + " shell " + p.ExampleRef,
		Args:              command.Exactly(1, "one "+p.argName()),
		ValidArgsFunction: p.Complete(1, p.Names),
		RunE: func(c *cobra.Command, args []string) error {
			file, ok := p.In.(*os.File)
			if !ok || !term.IsTerminal(int(file.Fd())) {
				return &command.UsageError{Err: fmt.Errorf("%s shell: standard input is not a terminal; use `cloister %[1]s exec`", p.Group)}
			}
			g, err := p.Open(c.Context(), args[0], flags.user)
			if err != nil {
				return err
			}
			return p.shell(c.Context(), g, file, &flags)
		},
	}
	flags.add(c, p)
	return c
}

func (p *GuestType) shell(ctx context.Context, g *clientconn.Guest, tty *os.File, flags *execFlags) error {
	flags.env = append(flags.env, "TERM="+termName(p.Environ))
	cfg, err := flags.config("/bin/bash", "-i", "-l")
	if err != nil {
		return err
	}
	saved, err := term.MakeRaw(int(tty.Fd()))
	if err != nil {
		return fmt.Errorf("set the terminal to raw mode: %w", err)
	}
	defer func() { _ = term.Restore(int(tty.Fd()), saved) }()
	g.Notify = func(text string) { _, _ = fmt.Fprintf(p.Err, "\r\nwarning: %s\r\n", text) }
	return g.RunOnTerminal(ctx, cfg, tty, p.Out, p.Err)
}

func termName(environ []string) string {
	for _, kv := range environ {
		if v, ok := strings.CutPrefix(kv, "TERM="); ok && v != "" {
			return v
		}
	}
	return "xterm-256color"
}
