package iam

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

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/server/iam/sso"
)

func (a iamCommands) loginCommand() *cobra.Command {
	var how signIn
	c := &cobra.Command{
		Use:   "login [URL]",
		Short: "Sign in to a cluster",
		Long: "Sign in to a cluster with a user name and password, or with single sign-on (SSO).\n\n" +
			"Later commands of the same local user use the session until it expires or you run `cloister logout`.\n" +
			"An API key takes precedence over the session, and so does root's local socket on the server.",
		Example: "  cloister login https://api.example.org --user ada\n  cloister login https://api.example.org --browser",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 1 {
				a.Target.APIURL = args[0]
			}
			base := a.Target.LoginURL()
			if err := command.CheckURL(base); err != nil {
				return err
			}
			cn := clientconn.NewTrusting(a.Target.CAFile, base, "", "")
			defer cn.Close()
			_, _ = fmt.Fprintf(a.Err, "Signing in at %s\n", base)
			s, err := a.signInBy(c.Context(), cn, how)
			if err != nil {
				return err
			}
			if err := a.Target.LoginFile.Save(command.Login{APIURL: base, Token: s.Token, User: s.User, ExpiresAt: s.ExpiresAt}); err != nil {
				return fmt.Errorf("save the login: %w", err)
			}
			a.warnIfOverridden(s.User, base)
			return a.Print(s.Session, func(w io.Writer) { command.Row(w, "signed in as "+s.User+" at "+base, command.Expiry(s.ExpiresAt)) })
		},
	}
	c.Flags().StringVar(&how.name, "user", "", "user `name` (default: prompt)")
	c.Flags().BoolVar(&how.browser, "browser", false, "sign in with SSO, in a browser on this host")
	c.Flags().BoolVar(&how.device, "device", false, "sign in with SSO, by entering a code in a browser on any device")
	c.MarkFlagsMutuallyExclusive("user", "browser", "device")
	return c
}

// warnIfOverridden warns if root's socket or an API key will override the new session.
func (a iamCommands) warnIfOverridden(user, base string) {
	switch variable := a.Target.KeyVariable; {
	case a.Target.UsesSocket():
		_, _ = fmt.Fprintf(a.Err, "As root, commands use the local daemon's socket, not the session of %s. To use the session, pass --api-url %s or run as another local user.\n", user, base)
	case variable != "":
		_, _ = fmt.Fprintf(a.Err, "%s is set and takes precedence over this session: commands use that key, not the session of %s, until you `unset %s`.\n", variable, user, variable)
	}
}

// signIn holds the flags of `login`.
type signIn struct {
	name            string
	browser, device bool
}

func (a iamCommands) signInBy(ctx context.Context, cn *clientconn.Conn, how signIn) (client.StartedSession, error) {
	if !how.browser && !how.device {
		return a.signIn(ctx, cn, how.name)
	}
	p, err := cn.API.GetSSOProvider(ctx)
	if err != nil {
		return client.StartedSession{}, cn.Check(err)
	}
	if p.Issuer == "" {
		return client.StartedSession{}, &command.StateError{Err: errors.New("this cluster has no SSO provider: sign in with a user name and password")}
	}
	provider := sso.NewClient(p)
	var token client.SSOToken
	if how.device {
		token, err = provider.Device(ctx, func(at, code string) {
			_, _ = fmt.Fprintf(a.Err, "Open %s and enter the code %s\n", clientconn.Printable(at), clientconn.Printable(code))
		})
	} else {
		token, err = provider.Browser(ctx, func(at string) {
			_, _ = fmt.Fprintf(a.Err, "Open this URL in a browser on this host:\n%s\n", clientconn.Printable(at))
		})
	}
	if err != nil {
		return client.StartedSession{}, err
	}
	s, err := cn.API.SignInWithSSO(ctx, token)
	return s, cn.Check(err)
}

// signIn prompts for the name and password, and for a code if the user has two-factor authentication.
func (a iamCommands) signIn(ctx context.Context, cn *clientconn.Conn, name string) (client.StartedSession, error) {
	prompt := a.newPrompter(ctx)
	var err error
	if name == "" {
		if name, err = prompt.line("Name: "); err != nil {
			return client.StartedSession{}, err
		}
	}
	password, err := prompt.secret("Password: ")
	if err != nil {
		return client.StartedSession{}, err
	}
	s, err := cn.API.SignIn(ctx, client.SignInRequest{Name: name, Password: password})
	if e, ok := errors.AsType[*client.APIError](err); ok && e.ErrorCode == client.CodeSecondFactorRequired {
		code, err := prompt.line("Two-factor code: ")
		if err != nil {
			return client.StartedSession{}, err
		}
		s, err = cn.API.SignIn(ctx, client.SignInRequest{Name: name, Password: password, Code: code})
		return s, cn.Check(err)
	}
	return s, cn.Check(err)
}

// prompter prompts on a terminal, or reads lines from other input.
type prompter struct {
	lines    *bufio.Reader
	out      io.Writer
	terminal *os.File
	hidden   func() (string, error) // reads a line from the terminal without echo
}

func (a iamCommands) newPrompter(ctx context.Context) *prompter {
	prompt := &prompter{lines: bufio.NewReader(command.Input(ctx, a.In)), out: a.Err}
	prompt.hidden = func() (string, error) { return command.ReadPassword(ctx, prompt.terminal) }
	if f, ok := a.In.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		prompt.terminal = f
	}
	return prompt
}

func (k *prompter) line(question string) (string, error) {
	_, _ = fmt.Fprint(k.out, question)
	text, err := k.lines.ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		_, _ = fmt.Fprintln(k.out) // finish the prompt's line
		return "", err
	}
	if text = strings.TrimRight(text, "\r\n"); text == "" {
		return "", &command.UsageError{Err: fmt.Errorf("%sno input", question)}
	}
	return text, nil
}

// secret is like line, but without echo.
func (k *prompter) secret(question string) (string, error) {
	if k.terminal == nil {
		return k.line(question)
	}
	_, _ = fmt.Fprint(k.out, question)
	text, err := k.hidden()
	_, _ = fmt.Fprintln(k.out)
	return text, err
}

func (a iamCommands) logoutCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "logout",
		Short:   "Sign out",
		Example: "  cloister logout",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			l, ok := a.Target.LoginFile.Load()
			if !ok {
				return a.Print(map[string]string{}, func(w io.Writer) { command.Row(w, "not signed in") })
			}
			cn := clientconn.NewTrusting(a.Target.CAFile, l.APIURL, l.Token, "")
			defer cn.Close()
			err := cn.API.RevokeSession(c.Context(), "", client.CurrentSession)
			if client.IsUnauthorized(err) {
				err = nil // already expired or revoked
			}
			if err := errors.Join(cn.Check(err), a.Target.LoginFile.Remove()); err != nil {
				return err
			}
			return a.Print(map[string]string{"ended": l.User}, func(w io.Writer) { command.Row(w, "signed out") })
		},
	}
}
