package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (sc secretCommands) secretCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "secret",
		Short:   "Manage secrets that sandboxes can use but not read",
		Example: "  cloister secret create github --host api.github.com < token.txt",
	}, sc.create(), sc.list(), sc.rotate(), sc.remove())
}

// storeSecret sends a value. hosts is a comma-separated list, or empty.
type storeSecret func(ctx context.Context, api *client.Client, name, value, hosts string) (client.Secret, error)

func (sc secretCommands) create() *cobra.Command {
	return sc.withValue(&cobra.Command{
		Use:     "create NAME",
		Short:   "Create a secret from standard input",
		Long:    "Create a secret from standard input, without white space at either end. No command or API route returns the value.",
		Example: "  cloister secret create github --host api.github.com < token.txt",
	}, func(ctx context.Context, api *client.Client, name, value, hosts string) (client.Secret, error) {
		req := client.CreateSecretRequest{Name: name, Value: value}
		if hosts != "" {
			req.Metadata = map[string]string{client.SecretHostsKey: hosts}
		}
		return api.CreateSecret(ctx, req)
	})
}

func (sc secretCommands) rotate() *cobra.Command {
	return sc.withValue(&cobra.Command{
		Use:               "rotate NAME",
		Short:             "Replace a secret's value from standard input",
		Long:              "Replace a secret's value from standard input. Running sandboxes use it from their next request.\n\nWithout --host, the secret retains its hosts.",
		Example:           "  cloister secret rotate github < token.txt",
		ValidArgsFunction: sc.Complete(1, secretNames),
	}, func(ctx context.Context, api *client.Client, name, value, hosts string) (client.Secret, error) {
		req := client.RotateSecretRequest{Value: value}
		if hosts != "" {
			s, err := api.GetSecret(ctx, name)
			if err != nil {
				return s, err
			}
			req.Metadata = make(map[string]string)
			maps.Copy(req.Metadata, s.Metadata)
			req.Metadata[client.SecretHostsKey] = hosts
		}
		return api.RotateSecret(ctx, name, req)
	})
}

// withValue completes a command that reads a value. The value is no argument, because other users can see those.
func (sc secretCommands) withValue(c *cobra.Command, store storeSecret) *cobra.Command {
	var hosts []string
	config.RestrictionVar(c.Flags(), &hosts, "host", "send the secret only to these `HOSTS`, such as api.example.org or *.example.org; * means any")
	c.Args = command.Exactly(1, "one secret name")
	c.RunE = func(c *cobra.Command, args []string) error {
		cn, err := sc.Target.Connect()
		if err != nil {
			return err
		}
		value, err := sc.readValue(c.Context())
		if err != nil {
			return fmt.Errorf("read the value: %w", err)
		}
		s, err := store(c.Context(), cn.API, args[0], value, strings.Join(hosts, ","))
		if err != nil {
			return cn.Check(err)
		}
		return sc.Print(s, func(w io.Writer) { secretRows(w, []client.Secret{s}) })
	}
	return c
}

func (sc secretCommands) readValue(ctx context.Context) (string, error) {
	if f, ok := sc.In.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		_, _ = fmt.Fprint(sc.Err, "Value: ")
		defer func() { _, _ = fmt.Fprintln(sc.Err) }()
		return command.ReadPassword(ctx, f)
	}
	const limit = 128 << 10 // the server has the exact limit
	raw, err := sc.ReadFile("-", limit)
	if err == nil && !utf8.Valid(raw) {
		err = errors.New("it is not UTF-8: encode binary data, for example with base64")
	}
	return string(raw), err
}

func (sc secretCommands) list() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List secrets, without their values",
		Example: "  cloister secret ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListSecrets(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return sc.Print(all, func(w io.Writer) { secretRows(w, all) })
		},
	}
}

func (sc secretCommands) remove() *cobra.Command {
	return &cobra.Command{
		Use:               "rm NAME...",
		Aliases:           []string{"remove", "delete"},
		Short:             "Delete secrets",
		Example:           "  cloister secret rm github",
		Args:              command.OneOrMore("secret names"),
		ValidArgsFunction: sc.Complete(0, secretNames),
		RunE: func(c *cobra.Command, args []string) error {
			return sc.Each(c.Context(), args, func(cn *clientconn.Conn, name string) error { return cn.API.DeleteSecret(c.Context(), name) })
		},
	}
}

func secretRows(w io.Writer, all []client.Secret) {
	command.ProjectRows(w, []string{"NAME", "VERSION", "HOSTS", "UPDATED"}, all, func(s client.Secret) string { return s.Project }, func(s client.Secret) []string {
		return []string{s.Name, strconv.FormatInt(s.Version, 10), cmp.Or(s.Metadata[client.SecretHostsKey], "*"), command.Ago(s.UpdatedAt)}
	})
}

func secretNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListSecrets(ctx)
	names := make([]string, len(all))
	for i := range all {
		names[i] = all[i].Name
	}
	return names, err
}
