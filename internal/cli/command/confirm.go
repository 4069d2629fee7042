package command

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// ErrNotConfirmed is returned when the user declines a prompt.
var ErrNotConfirmed = errors.New("nothing was changed")

// RequiredYes is the help of --yes for a command that calls MustConfirm.
const RequiredYes = "skip the confirmation prompt; required without a terminal"

// MustConfirm is like Confirm, but fails without a terminal, so that scripts must pass --yes.
func (a *App) MustConfirm(ctx context.Context, question string) error {
	if in, ok := a.In.(*os.File); !ok || !term.IsTerminal(int(in.Fd())) {
		return &UsageError{errors.New("the command needs confirmation, but standard input is not a terminal: pass --yes")}
	}
	return a.Confirm(ctx, question)
}

// Confirm prompts before an irreversible action. Without a terminal it returns nil, so that scripts proceed.
func (a *App) Confirm(ctx context.Context, question string) error {
	in, ok := a.In.(*os.File)
	if !ok || !term.IsTerminal(int(in.Fd())) {
		return nil
	}
	return promptYesNo(Input(ctx, in), a.Err, question)
}

// promptYesNo returns nil for yes, ErrNotConfirmed for any other input, or the read error.
func promptYesNo(in io.Reader, out io.Writer, question string) error {
	_, _ = fmt.Fprint(out, question+" [y/N] ")
	answer, err := bufio.NewReader(in).ReadString('\n')
	if err != nil {
		_, _ = fmt.Fprintln(out) // finish the prompt's line
		if !errors.Is(err, io.EOF) {
			return err
		}
	}
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	}
	return ErrNotConfirmed
}

// Destructive makes a command prompt on a terminal, and adds --yes to skip the prompt. Without a terminal, the command proceeds.
// A %s in question stands for the arguments.
func (a *App) Destructive(question string, c *cobra.Command) {
	yes, run := c.Flags().BoolP("yes", "y", false, "skip the confirmation prompt"), c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if !*yes {
			if err := a.Confirm(c.Context(), strings.Replace(question, "%s", clientconn.Printable(strings.Join(args, ", ")), 1)); err != nil {
				return err
			}
		}
		return run(c, args)
	}
}
