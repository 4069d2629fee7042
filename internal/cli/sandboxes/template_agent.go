package sandboxes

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

// agentUpdate is a tagged build whose guest agent is outdated.
type agentUpdate struct {
	Project  string   `json:"project"`
	Template string   `json:"template"`
	Tags     []string `json:"tags"`
	// Result is "outdated", "skipped", "updated" or "failed".
	Result string `json:"result"`

	id    string
	build client.TemplateBuild
}

func (tc templateCommands) templateUpdateAgent() *cobra.Command {
	var dryRun, rerunStart bool
	c := &cobra.Command{
		Use:   "update-agent [NAME...]",
		Short: "Give templates the current guest agent",
		Long: "Give templates the current guest agent. Without a name, update all of the project's templates.\n\n" +
			"Each tagged build whose agent is from an earlier release is built again from its own files, which needs\n" +
			"no network. Its services start again. Existing sandboxes and snapshots retain their agent.\n\n" +
			"A start command would run again without the build-only variables, such as credentials, that it had.\n" +
			"Your builds with a start command are therefore skipped, unless you pass --rerun-start.",
		Example:           "  cloister template update-agent --project all --dry-run\n  cloister template update-agent base",
		ValidArgsFunction: tc.Complete(0, TemplateNames),
		RunE: func(c *cobra.Command, names []string) error {
			return tc.updateAgents(c.Context(), names, dryRun, rerunStart)
		},
	}
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only list the outdated builds")
	c.Flags().BoolVar(&rerunStart, "rerun-start", false, "also update builds with a start command, which then runs without build-only variables")
	return c
}

func (tc templateCommands) updateAgents(ctx context.Context, names []string, dryRun, rerunStart bool) error {
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	updates, err := outdatedAgents(ctx, cn.API, names)
	if err != nil {
		return cn.Check(err)
	}
	var failures []error
	for i := 0; i < len(updates) && !dryRun && ctx.Err() == nil; i++ {
		u := &updates[i]
		if u.build.StartCommand != "" && !rerunStart && !strings.HasPrefix(u.Template, "builtin/") {
			u.Result = "skipped"
			_, _ = fmt.Fprintf(tc.Err, "warning: %s has a start command: pass --rerun-start if that needs no build-only variable, or else build it again\n", u.Template)
			continue
		}
		u.Result = "updated"
		if err := tc.updateAgent(ctx, cn.InProject(u.Project), u); err != nil {
			u.Result, failures = "failed", append(failures, fmt.Errorf("update template %s: %w", u.Template, cn.Check(err)))
		}
	}
	return errors.Join(append(failures, ctx.Err(), tc.Print(updates, func(w io.Writer) {
		command.Row(w, "PROJECT", "TEMPLATE", "TAGS", "AGENT")
		for i := range updates {
			u := &updates[i]
			command.Row(w, u.Project, u.Template, strings.Join(u.Tags, ","), u.Result)
		}
	}))...)
}

// outdatedAgents returns the outdated builds of the named templates, or of all.
func outdatedAgents(ctx context.Context, api *client.Client, names []string) ([]agentUpdate, error) {
	list, err := namedTemplates(ctx, api, names)
	updates := []agentUpdate{}
	for i := range list {
		t := &list[i]
		for _, b := range t.Builds {
			if tags := tagsOf(t, b.ID); b.AgentOutdated && len(tags) > 0 {
				name := slices.Concat(t.Names, []string{t.ID})[0]
				updates = append(updates, agentUpdate{Project: t.Project, Template: name, Tags: tags, Result: "outdated", id: t.ID, build: b})
			}
		}
	}
	return updates, err
}

func namedTemplates(ctx context.Context, api *client.Client, names []string) ([]client.Template, error) {
	if len(names) == 0 {
		return api.ListTemplates(ctx)
	}
	list := make([]client.Template, len(names))
	for i, name := range names {
		var err error
		if list[i], err = api.GetTemplate(ctx, name); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func tagsOf(t *client.Template, build string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.Tags)), func(tag string) bool { return t.Tags[tag].BuildID != build })
}

// updateAgent moves the tags of an outdated build to a new one on top of it.
func (tc templateCommands) updateAgent(ctx context.Context, cn *clientconn.Conn, u *agentUpdate) error {
	t, err := cn.API.GetTemplate(ctx, u.id) // earlier updates have taken time
	if err != nil {
		return err
	}
	if slices.ContainsFunc(t.Builds, func(b client.TemplateBuild) bool { return b.State == client.BuildBuilding }) {
		return errors.New("it is being built, and the update would take that build's tags; retry afterwards")
	}
	tags := tagsOf(&t, u.build.ID)
	if len(tags) == 0 {
		return nil
	}
	started, err := cn.API.CreateTemplate(ctx, client.CreateTemplateRequest{
		Name: u.id + ":" + tags[0], Tags: tags[1:], FromTemplate: u.id + ":" + u.build.ID, Resources: u.build.Resources, Bare: true,
	})
	if err != nil {
		return err
	}
	last, err := tc.followBuild(ctx, cn, started.BuildID)
	switch {
	case err != nil:
		return err
	case last.State == client.BuildFailed:
		return errors.New(last.Error)
	case last.Result != nil && last.Result.AgentOutdated:
		return errors.New("a node of an earlier release has built it; upgrade all nodes first")
	}
	return nil
}
