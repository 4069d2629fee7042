package cluster

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func (nc nodeCommands) nodeAllow() *cobra.Command {
	var req client.AllowProjectsRequest
	c := &cobra.Command{
		Use:   "allow NODE [PROJECT...]",
		Short: "Set the projects that a dedicated node may serve",
		Long: "Set the projects that a dedicated node may serve.\n\n" +
			"A node's setting container-projects can drop a project, but can add only those that you allow here.\n" +
			"Include the projects that the node serves now. A container that has escaped on the node gains access\n" +
			"to the new projects, so reinstall a host that you doubt.",
		Example:           "  cloister node allow node-1 evals training\n  cloister node allow node-1 --all",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 0 || req.All == (len(args) > 1) {
				return &command.UsageError{Err: errors.New("expected a node, and either projects or --all")}
			}
			for _, list := range args[1:] {
				req.Projects = append(req.Projects, strings.Split(list, ",")...)
			}
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			n, err := cn.API.AllowProjects(c.Context(), args[0], req)
			if err != nil {
				return cn.Check(err)
			}
			return nc.Print(n, func(w io.Writer) {
				command.Row(w, fmt.Sprintf("node %s serves %s, and may serve %s", n.Name, types.ParseDedication(n.ContainerProjects), types.ParseDedication(n.AllowedProjects)))
			})
		},
	}
	c.Flags().BoolVar(&req.All, "all", false, "remove the limit, so that a node without container-projects serves all projects")
	return c
}

func printDedication(w io.Writer, n *client.Node) {
	if len(n.ContainerProjects) > 0 {
		command.Row(w, "dedicated to", strings.Join(n.ContainerProjects, ","))
		command.Row(w, "may serve", types.ParseDedication(n.AllowedProjects).String())
	}
}
