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

// storeSecret sends a value. metadata has the keys that the flags set.
type storeSecret func(ctx context.Context, api *client.Client, name, value string, metadata map[string]string) (client.Secret, error)

func (sc secretCommands) create() *cobra.Command {
	return sc.withValue(&cobra.Command{
		Use:     "create NAME",
		Short:   "Create a secret from standard input",
		Long:    "Create a secret from standard input, without white space at either end. No command or API route returns the value.",
		Example: "  cloister secret create github --host api.github.com < token.txt\n  cloister secret create ghcr --registry ghcr.io --username ada < token.txt",
	}, func(ctx context.Context, api *client.Client, name, value string, metadata map[string]string) (client.Secret, error) {
		return api.CreateSecret(ctx, client.CreateSecretRequest{Name: name, Value: value, Metadata: metadata})
	})
}

func (sc secretCommands) rotate() *cobra.Command {
	return sc.withValue(&cobra.Command{
		Use:               "rotate NAME",
		Short:             "Replace a secret's value from standard input",
		Long:              "Replace a secret's value from standard input. Running sandboxes use it from their next request.\n\nWithout --host, the secret retains its hosts.",
		Example:           "  cloister secret rotate github < token.txt",
		ValidArgsFunction: sc.Complete(1, secretNames),
	}, func(ctx context.Context, api *client.Client, name, value string, metadata map[string]string) (client.Secret, error) {
		req := client.RotateSecretRequest{Value: value}
		if len(metadata) > 0 {
			s, err := api.GetSecret(ctx, name)
			if err != nil {
				return s, err
			}
			req.Metadata = make(map[string]string)
			maps.Copy(req.Metadata, s.Metadata)
			maps.Copy(req.Metadata, metadata)
		}
		return api.RotateSecret(ctx, name, req)
	})
}

// withValue completes a command that reads a value. The value is no argument, because other users can see those.
func (sc secretCommands) withValue(c *cobra.Command, store storeSecret) *cobra.Command {
	var hosts []string
	config.RestrictionVar(c.Flags(), &hosts, "host", "send the secret only to these `HOSTS`, such as api.example.org or *.example.org; * means any")
	metadata := map[string]string{}
	set := func(key string) func(string) error {
		return func(value string) error { metadata[key] = value; return nil }
	}
	c.Flags().Func("registry", "use the secret only as the password for pulls from this `HOST`, such as ghcr.io or docker.io", set(client.SecretRegistryKey))
	c.Flags().Func("username", "user `name` for --registry", set(client.SecretUsernameKey))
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
		if len(hosts) > 0 {
			metadata[client.SecretHostsKey] = strings.Join(hosts, ",")
		}
		s, err := store(c.Context(), cn.API, args[0], value, metadata)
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
		hosts := cmp.Or(s.Metadata[client.SecretHostsKey], "*")
		if registry := s.Metadata[client.SecretRegistryKey]; registry != "" {
			hosts = "registry " + registry
		}
		return []string{s.Name, strconv.FormatInt(s.Version, 10), hosts, command.Ago(s.UpdatedAt)}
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
