package iam

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// removed is the JSON output of `user rm`.
type removed struct {
	Removed string `json:"removed"`
	client.DeletedUser
}

func (a iamCommands) userRemove() *cobra.Command {
	yes := false
	c := &cobra.Command{
		Use:        "rm USER",
		Aliases:    []string{"delete"},
		SuggestFor: []string{"remove"},
		Short:      "Delete a user with their keys and sessions",
		Long: "Delete a user with their keys and sessions.\n\n" +
			"Resources that the user created belong to their projects and are not affected. Invitations, VM\n" +
			"credentials and workshop links that the user issued are revoked, and the user's webhooks are\n" +
			"disabled. On a terminal the command prompts first, unless you pass --yes.",
		Example:           "  cloister user rm ada",
		Args:              command.Exactly(1, "one user"),
		ValidArgsFunction: a.Complete(1, userNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			if !yes {
				if err := a.confirmRemoval(c.Context(), cn, args[0]); err != nil {
					return err
				}
			}
			gone, err := confirmIfLast(c.Context(), a, yes, func(confirmed bool) (client.DeletedUser, error) {
				return cn.API.DeleteUser(c.Context(), args[0], client.DeleteUserOptions{Last: confirmed})
			})
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(removed{args[0], gone}, func(w io.Writer) { printRemoved(w, &gone) })
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, command.RequiredYes+" for the last owner or administrator")
	return c
}

// confirmIfLast calls do. If that would remove the last owner or administrator, it prompts and retries with confirmed set.
func confirmIfLast[T any](ctx context.Context, a iamCommands, yes bool, do func(confirmed bool) (T, error)) (T, error) {
	out, err := do(yes)
	if e, ok := errors.AsType[*client.APIError](err); !ok || e.ErrorCode != client.CodeLastOfRole {
		return out, err
	}
	if asked := a.MustConfirm(ctx, clientconn.Printable(err.Error())+". Continue anyway?"); asked != nil {
		return out, errors.Join(err, asked)
	}
	return do(true)
}

// confirmRemoval prompts with a summary of what is deleted with the user.
func (a iamCommands) confirmRemoval(ctx context.Context, cn *clientconn.Conn, name string) error {
	keys, err := cn.API.WithProject(command.AllProjects).ListKeys(ctx)
	if err != nil {
		return cn.Check(err)
	}
	sessions, err := cn.API.ListSessions(ctx, name)
	if err != nil {
		return cn.Check(err)
	}
	keys = slices.DeleteFunc(keys, func(k client.Key) bool { return !strings.EqualFold(k.User, name) })
	what := fmt.Sprintf("Remove the user %s, with %s and %s", name, count(len(keys), "key"), count(len(sessions), "session"))
	if len(keys) > 0 {
		what += ", which stops the clients that use those keys"
	}
	users, err := cn.API.ListUsers(ctx)
	if err != nil {
		return cn.Check(err)
	}
	if alone := soleOwnerOf(users, name); len(alone) > 0 {
		what += "; projects left without an owner: " + strings.Join(alone, ", ")
	}
	return a.Confirm(ctx, what+"?")
}

// soleOwnerOf returns the projects of which the user is the only owner.
func soleOwnerOf(users []client.User, name string) []string {
	owners, owned := make(map[string]int), []string{}
	for _, u := range users {
		for p, role := range u.Projects {
			if role != "owner" {
				continue
			}
			if owners[p]++; strings.EqualFold(u.Name, name) {
				owned = append(owned, p)
			}
		}
	}
	slices.Sort(owned)
	return slices.DeleteFunc(owned, func(p string) bool { return owners[p] > 1 })
}

// printRemoved prints what was deleted with a user, and who owns their projects now.
func printRemoved(w io.Writer, gone *client.DeletedUser) {
	command.Row(w, fmt.Sprintf("user %s removed, with %s and %s", gone.Name, count(gone.Keys, "key"), count(gone.Sessions, "session")))
	for _, p := range slices.Sorted(maps.Keys(gone.Owners)) {
		what := "its resources remain"
		if n := gone.Sandboxes[p]; n > 0 {
			what = count(n, "sandbox") + " of this user and all other resources remain"
		}
		owners := "it has no owner now, so cluster administrators manage it"
		if all := gone.Owners[p]; len(all) > 0 {
			owners = "owned by " + strings.Join(all, ", ")
		}
		command.Row(w, fmt.Sprintf("in project %s: %s; %s", p, what, owners))
	}
}

// count formats a count with its noun, as in "2 keys".
func count(n int, what string) string {
	switch {
	case n == 1:
		return "1 " + what
	case strings.HasSuffix(what, "x"):
		what += "e"
	}
	return fmt.Sprintf("%d %ss", n, what)
}
