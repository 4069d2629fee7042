package iam

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (a iamCommands) keyCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "key",
		Short: "Manage API keys",
		Example: "  cloister key create agents --role sandboxes\n" +
			"  cloister key ls",
	}, a.keyCreate(), a.keyList(), a.keyShow(), a.keyRevoke())
}

func (a iamCommands) keyCreate() *cobra.Command {
	req, ttl, own := client.CreateKeyRequest{}, time.Duration(0), false
	c := &cobra.Command{
		Use:   "create NAME [--role sandboxes|viewer|admin]",
		Short: "Create an API key",
		Long: "Create an API key and print it. It is shown only once.\n\n" +
			"Roles:\n" +
			"  sandboxes  create and use sandboxes, snapshots and templates; for the SDKs; the default\n" +
			"  viewer     read everything except secrets; for dashboards and metrics\n" +
			"  admin      also manage nodes, keys, join tokens and the scheduler\n\n" +
			"--project limits the key to one project. There, admin manages keys but not hosts. --may adds single\n" +
			"permissions, such as create:sandboxes; `cloister user grant --help` lists them.\n\n" +
			"A user's key never has more permissions than the user, and stops working when the user is deleted.\n" +
			"Keys that you create after `cloister login` belong to you. Use --of-project for a key that must\n" +
			"outlive your account.",
		Example: "  cloister key create agents --role sandboxes\n  cloister key create grafana --role viewer\n  cloister key create ada --role sandboxes --project course\n" +
			"  cloister key create laptop --role sandboxes --user ada --ttl 90d",
		Args: command.Exactly(1, "a name that describes the key's purpose"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := checkKeyFlags(c, req, ttl); err != nil {
				return err
			}
			cn, err := a.keysOf(own)
			if err != nil {
				return err
			}
			req.Name, req.TTLSeconds = args[0], int64(ttl/time.Second)
			k, err := cn.API.CreateKey(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(k, func(w io.Writer) {
				command.Row(w, k.Secret)
				_, _ = fmt.Fprintln(a.Err, "Save the key now: only its hash is stored.")
				_, _ = fmt.Fprintln(a.Err, describeOwner(&k, req.User))
				if req.Role == "" && len(k.May) == 0 {
					_, _ = fmt.Fprintf(a.Err, "Its role is %s. --role selects another.\n", k.Role)
				}
			})
		},
	}
	c.Flags().StringVar(&req.Role, "role", "", "role of the key: sandboxes, viewer or admin")
	config.ListVar(c.Flags(), &req.May, "may", "", "additional permissions, as `VERB:RESOURCE`; without --role, the key has only these")
	c.Flags().StringVar(&req.User, "user", "", "`name` of the user who owns the key (default: you if signed in, otherwise the project)")
	c.Flags().BoolVar(&req.OfProject, "of-project", false, "create a key that belongs to the project, not to you; for project owners")
	ownFlag(c, &own)
	c.MarkFlagsMutuallyExclusive("user", "own", "of-project")
	config.DurationVar(c.Flags(), &ttl, "ttl", ttl, "lifetime of the key, such as 12h or 90d; 0 means no expiry")
	_ = c.RegisterFlagCompletionFunc("user", a.Complete(0, userNames))
	_ = c.RegisterFlagCompletionFunc("role", cobra.FixedCompletions([]string{"sandboxes", "viewer", "admin"}, cobra.ShellCompDirectiveNoFileComp))
	return c
}

// describeOwner describes the owner and lifetime of a new key. named is the value of --user.
func describeOwner(k *client.CreatedKey, named string) string {
	switch {
	case k.User == "" && !k.ExpiresAt.IsZero():
		return "The key belongs to project " + cmp.Or(k.Project, command.DefaultProject) + " and expires at " + k.ExpiresAt.UTC().Format(time.RFC3339) + "."
	case k.User == "":
		return "The key belongs to project " + cmp.Or(k.Project, command.DefaultProject) + " and is valid until it is revoked."
	case named != "":
		return "The key belongs to " + k.User + " and is revoked when that user is deleted."
	}
	return "The key belongs to you (" + k.User + "). It has at most your permissions, and is revoked when your account is deleted. A project owner can create an independent key with --of-project."
}

// keysOf returns a connection for managing all keys, or only those of the signed-in user.
func (a iamCommands) keysOf(own bool) (*clientconn.Conn, error) {
	cn, err := a.Target.Connect()
	if err == nil && own {
		cn.API = cn.API.WithOwnKeys()
	}
	return cn, err
}

func ownFlag(c *cobra.Command, own *bool) {
	c.Flags().BoolVar(own, "own", false, "use your own keys; requires 'cloister login'")
}

// checkKeyFlags rejects empty flags, such as from an unset shell variable. Ignoring them would create a more powerful key.
func checkKeyFlags(c *cobra.Command, req client.CreateKeyRequest, ttl time.Duration) error {
	switch {
	case req.Role == "" && c.Flags().Changed("role"):
		return &command.UsageError{Err: errors.New("--role is empty: must be sandboxes, viewer or admin")}
	case len(req.May) == 0 && c.Flags().Changed("may"):
		return &command.UsageError{Err: errors.New("--may is empty: expected VERB:RESOURCE, such as create:sandboxes")}
	case req.User == "" && c.Flags().Changed("user"):
		return &command.UsageError{Err: errors.New("--user is empty: expected a user name")}
	case ttl != 0 && ttl < time.Second:
		return &command.UsageError{Err: fmt.Errorf("ttl %s: must be at least 1s, or 0 for no expiry", ttl)}
	}
	return nil
}

func (a iamCommands) keyList() *cobra.Command {
	own := false
	c := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List API keys",
		Example: "  cloister key ls\n" +
			"  cloister key ls --own",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := a.keysOf(own)
			if err != nil {
				return err
			}
			all, err := cn.API.ListKeys(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(all, func(w io.Writer) {
				command.ProjectRows(w, []string{"ID", "NAME", "KEY", "CREATED", "ROLE", "USER", "EXPIRES"}, all, func(k client.Key) string { return k.Project }, func(k client.Key) []string {
					return []string{k.ID, k.Name, k.Hint, command.Ago(k.CreatedAt), strings.Join(append([]string{cmp.Or(k.Role, "admin")}, k.May...), ","), command.OrDash(k.User), keyExpiry(k)}
				})
			})
		},
	}
	ownFlag(c, &own)
	return c
}

// keyExpiry formats a key's expiry.
func keyExpiry(k client.Key) string {
	if !k.ExpiresAt.IsZero() && time.Now().After(k.ExpiresAt) {
		return command.Expiry(k.ExpiresAt)
	}
	return command.In(k.ExpiresAt)
}

func (a iamCommands) keyRevoke() *cobra.Command {
	descendants, yes, own := false, false, false
	c := &cobra.Command{
		Use:     "revoke KEY",
		Aliases: []string{"rm"},
		Short:   "Revoke an API key",
		Long: "Revoke an API key immediately. Access that was issued with the key stays valid; `cloister key show`\n" +
			"lists it.\n\n" +
			"After a leak, use --with-descendants. It revokes the keys and join tokens that descend from the key,\n" +
			"and removes the hosts that joined with them, along with their sandboxes. It also removes the users,\n" +
			"invitations, passwords, roles, grants, VM credentials, webhooks and workshop links that descend from\n" +
			"the key. On a terminal it prompts first, unless you pass --yes.",
		Example: "  cloister key revoke agents\n" +
			"  cloister key revoke agents --with-descendants",
		Args:              command.Exactly(1, "one key, by ID, name or value"),
		ValidArgsFunction: a.Complete(1, keyNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.keysOf(own)
			if err != nil {
				return err
			}
			k, err := findKey(c.Context(), cn, args[0])
			if err != nil {
				return err
			}
			if descendants {
				return a.revokeWithDescendants(c.Context(), cn, k.ID, yes)
			}
			if err := cn.API.RevokeKey(c.Context(), k.ID); err != nil {
				return cn.Check(err)
			}
			return a.Print(map[string]string{"revoked": k.ID}, func(w io.Writer) {
				command.Row(w, "key "+k.ID, k.Name, "revoked")
				if _, err := cn.API.GetKey(c.Context(), k.ID); !client.IsNotFound(err) { // a revoked key is found only if it has descendants
					_, _ = fmt.Fprintf(a.Err, "Access issued with this key stays valid: `cloister key show %s` lists it.\n", k.ID)
				}
			})
		},
	}
	ownFlag(c, &own)
	c.Flags().BoolVar(&descendants, "with-descendants", false, "also revoke everything that 'key show' lists")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "with --with-descendants: skip the confirmation prompt")
	c.MarkFlagsMutuallyExclusive("own", "with-descendants")
	return c
}

// findKey finds a key by ID, unique name or value. For an unknown key, such as a revoked one, only the ID is set.
func findKey(ctx context.Context, cn *clientconn.Conn, called string) (client.Key, error) {
	all, err := cn.API.ListKeys(ctx)
	if err != nil {
		return client.Key{}, cn.Check(err)
	}
	hint := auth.HintOf(strings.TrimSpace(called))
	var found []client.Key
	for _, k := range all {
		if k.ID == called {
			return k, nil
		}
		if k.Name == called || hint != "" && k.Hint == hint {
			found = append(found, k)
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case hint != "" && len(found) == 0:
		return client.Key{}, &command.StateError{Err: fmt.Errorf("key %s not found: it was revoked, or belongs to another cluster", hint)}
	case len(found) == 0:
		return client.Key{ID: called}, nil // the server reports the error
	}
	ids := make([]string, 0, len(found))
	for _, k := range found {
		ids = append(ids, k.ID)
	}
	return client.Key{}, &command.StateError{Err: fmt.Errorf("%d keys are named %q: choose one by its ID: %s", len(found), found[0].Name, strings.Join(ids, ", "))}
}

func keyNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListKeys(ctx)
	out := make([]string, 0, len(all))
	for _, k := range all {
		out = append(out, k.ID+"\t"+clientconn.Printable(k.Name))
	}
	return out, err
}
