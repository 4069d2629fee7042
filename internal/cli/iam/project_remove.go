package iam

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (a iamCommands) projectRemove() *cobra.Command {
	force, yes := false, false
	c := &cobra.Command{
		Use:     "rm NAME",
		Aliases: []string{"delete"},
		Short:   "Delete a project",
		Long: "Delete an empty project.\n\n" +
			"With --force, first delete its keys, sandboxes, volumes, snapshots and templates, and remove all\n" +
			"roles in it, after a confirmation prompt. If the command is interrupted, run it again.",
		Example:           "  cloister project rm course\n  cloister project rm course --force --yes",
		Args:              command.Exactly(1, "one project"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			if force {
				if err := a.emptyProject(c.Context(), cn, args[0], yes); err != nil {
					return err
				}
			}
			err = cn.API.DeleteProject(c.Context(), args[0])
			if client.IsConflict(err) && !force && strings.Contains(err.Error(), "still holds") {
				return errors.Join(cn.Check(err), fmt.Errorf("`cloister project rm %s --force` deletes the project with its contents", args[0]))
			}
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(map[string]string{"removed": args[0]}, func(w io.Writer) { command.Row(w, "project "+args[0]+" removed") })
		},
	}
	c.Flags().BoolVar(&force, "force", false, "also delete the project's contents")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "with --force: "+command.RequiredYes)
	return c
}

// emptyRounds limits the deletion passes. Creates that were in flight can finish after their key is revoked.
const emptyRounds = 5

// emptyProject deletes a project's contents after confirmation.
func (a iamCommands) emptyProject(ctx context.Context, cn *clientconn.Conn, name string, yes bool) error {
	p, err := cn.API.GetProject(ctx, name)
	if err != nil {
		return cn.Check(err)
	}
	if p.Name == command.DefaultProject {
		return &command.StateError{Err: errors.New("project default cannot be deleted: requests without a project use it")}
	}
	if !yes {
		if err := a.MustConfirm(ctx, fmt.Sprintf("Permanently delete project %s with %s?", p.Name, summarizeContents(&p))); err != nil {
			return err
		}
	}
	in, progress := cn.API.WithProject(p.Name), command.NewProgress(a.Err)
	defer progress.End()
	for range emptyRounds {
		things, err := projectResources(ctx, in, p.Name)
		if err != nil {
			return cn.Check(err)
		}
		if len(things) == 0 {
			return nil
		}
		for i, t := range things {
			progress.Update("removing "+clientconn.Printable(t.what), float64(i)/float64(len(things)))
			err = t.remove(ctx)
			if err != nil && !client.IsNotFound(err) && !client.IsConflict(err) { // a resource that is still in use is retried in the next pass
				return fmt.Errorf("%s: %w", t.what, cn.Check(err))
			}
		}
	}
	return nil // the final delete reports what remains
}

// summarizeContents summarizes a project's contents for the confirmation prompt.
func summarizeContents(p *client.Project) string {
	var parts []string
	for _, part := range []struct {
		n    int
		what string
	}{{p.Sandboxes, "sandbox"}, {p.Volumes, "volume"}, {p.Snapshots, "snapshot"}, {p.Templates, "template"}, {p.Keys, "key"}, {p.Users, "role"}} {
		if part.n > 0 {
			parts = append(parts, count(part.n, part.what))
		}
	}
	if len(parts) == 0 {
		return "nothing in it"
	}
	return strings.Join(parts, ", ")
}

// projectResource is a resource to delete from a project.
type projectResource struct {
	what   string
	remove func(context.Context) error
}

// projectResources returns a project's resources in deletion order: first those that can create more, last those that others depend on.
func projectResources(ctx context.Context, in *client.Client, project string) ([]projectResource, error) {
	var out []projectResource
	add := func(kind, id string, remove func(context.Context, string) error) {
		out = append(out, projectResource{kind + " " + id, func(ctx context.Context) error { return remove(ctx, id) }})
	}
	keys, err := in.ListKeys(ctx)
	if err != nil {
		return nil, err
	}
	for _, k := range keys {
		add("key", k.ID, in.RevokeKey)
	}
	users, err := in.ListUsers(ctx)
	if err != nil {
		return nil, err
	}
	for _, u := range users {
		if u.Projects[project] != "" {
			add("role of", u.Name, func(ctx context.Context, name string) error {
				_, err := in.SetUserRole(ctx, name, client.SetRoleRequest{})
				return err
			})
		}
	}
	workshops, err := in.ListWorkshops(ctx)
	if err != nil {
		return nil, err
	}
	for _, w := range workshops {
		add("workshop", w.Name, in.DeleteWorkshop)
	}
	for b, err := range in.AllSandboxes(ctx, client.ListSandboxesOptions{Limit: 1000}) {
		if err != nil {
			return nil, err
		}
		add("sandbox", b.ID, in.KillSandbox)
	}
	volumes, err := in.ListVolumes(ctx)
	if err != nil {
		return nil, err
	}
	for _, v := range volumes {
		add("volume", v.ID, in.DeleteVolume)
	}
	templates, err := in.ListTemplates(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(templates, func(a, b client.Template) int { return strings.Compare(a.Kind, b.Kind) }) // snapshots first: they depend on templates
	for _, t := range templates {
		if t.Project == project { // skip templates that other projects share
			add(t.Kind, t.ID, in.DeleteTemplate)
		}
	}
	return out, nil
}
