package iam

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (a iamCommands) projectCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "project",
		Short: "Manage projects",
		Long: "Manage projects.\n\n" +
			"Projects isolate users and applications from each other. Each project has its own sandboxes,\n" +
			"templates, snapshots and keys, and a project's key works only there. Select a project with --project\n" +
			"or CLOISTER_PROJECT.",
		Example: "  cloister project create course\n  cloister key create ada --role sandboxes --project course\n  cloister sandbox ls --project course",
	}, a.projectCreate(), a.projectList(), a.projectShow(), a.projectQuota(), a.projectSetEgress(), a.projectCheckpointEvery(), a.projectEngine(),
		a.projectConvertSaves(), a.projectCreateWait(), a.projectBuildEnv(), a.projectImageMode(), a.projectImageUser(), a.projectCommandText(), a.projectRetention(),
		a.projectSetServices(), a.projectUsage(), a.projectRemove())
}

func (a iamCommands) projectCreate() *cobra.Command {
	req := client.CreateProjectRequest{}
	c := &cobra.Command{
		Use:     "create NAME",
		Short:   "Create a project",
		Example: "  cloister project create course --description \"Winter term\"",
		Args:    command.Exactly(1, "a name such as data-team"),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			req.Name = args[0]
			p, err := cn.API.CreateProject(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(p, func(w io.Writer) {
				command.Row(w, p.Name)
				_, _ = fmt.Fprintf(a.Err, "To create a key for it, run `cloister key create NAME --role sandboxes --project %s`.\n", p.Name)
			})
		},
	}
	c.Flags().StringVar(&req.Description, "description", "", "description `TEXT`")
	return c
}

func (a iamCommands) projectList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List projects",
		Example: "  cloister project ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListProjects(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(all, func(w io.Writer) {
				command.Row(w, "NAME", "SANDBOXES", "TEMPLATES", "SNAPSHOTS", "VOLUMES", "KEYS", "USERS", "CREATED", "DESCRIPTION")
				for _, p := range all {
					command.Row(w, p.Name, strconv.Itoa(p.Sandboxes), strconv.Itoa(p.Templates), strconv.Itoa(p.Snapshots), strconv.Itoa(p.Volumes), strconv.Itoa(p.Keys), strconv.Itoa(p.Users), command.Ago(p.CreatedAt), command.OrDash(p.Description))
				}
			})
		},
	}
}

func (a iamCommands) projectShow() *cobra.Command {
	return &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a project with its resources and quota",
		Example:           "  cloister project show course",
		Args:              command.Exactly(1, "one project"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			p, err := cn.API.GetProject(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(p, func(w io.Writer) {
				command.Row(w, "name", p.Name)
				command.Row(w, "description", command.OrDash(p.Description))
				if p.Name != command.DefaultProject {
					command.Row(w, "created", command.Ago(p.CreatedAt))
					by := []string{p.CreatedBy}
					if p.CreatedBy == "" {
						by = nil
					}
					command.Row(w, "created by", creator(by))
				}
				command.Row(w, "sandboxes", strconv.Itoa(p.Sandboxes))
				command.Row(w, "templates", strconv.Itoa(p.Templates))
				command.Row(w, "snapshots", strconv.Itoa(p.Snapshots))
				command.Row(w, "volumes", strconv.Itoa(p.Volumes))
				command.Row(w, "networks", strconv.Itoa(p.Networks))
				command.Row(w, "virtual machines", strconv.Itoa(p.VMs))
				command.Row(w, "images", strconv.Itoa(p.Images))
				command.Row(w, "keys", strconv.Itoa(p.Keys))
				command.Row(w, "users", strconv.Itoa(p.Users))
				quotaRows(w, p.Quota, p.Use, true)
				defaultsRows(w, &p)
				if limit := p.EgressCeiling; limit != nil {
					command.Row(w, "outbound ceiling", cmp.Or(strings.Join(limit.Allow, ", "), "no internet"))
				}
			})
		},
	}
}
