package templates

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Neither a node's builds nor the server's queue survive a restart. The server therefore retains the recipe of each unfinished build, and
// starts the build again once no node has it.

const (
	// maxRuns limits the runs of a build that may itself be crashing its node. A planned restart does not count.
	maxRuns = 3
	// maxStoredRecipe is the size in bytes above which a recipe stays in memory.
	maxStoredRecipe = 256 << 10
)

// errBuildLost is the error of a build that no node knows, and that cannot be started again.
var errBuildLost = errors.New("the node or the server was restarted during the build; build the template again")

// retainedRecipe is what starts a build again.
type retainedRecipe struct {
	Recipe
	// runs counts the times that the build has left the queue.
	runs int
}

// storedRecipe is the stored form of a retainedRecipe without credentials.
type storedRecipe struct {
	Sources      []string        `json:"sources,omitempty"`
	By           types.KeyRole   `json:"by"`
	FromTemplate string          `json:"from_template,omitempty"`
	Steps        []recipe.Step   `json:"steps,omitempty"`
	StartCommand string          `json:"start_command,omitempty"`
	ReadyCommand string          `json:"ready_command,omitempty"`
	Force        bool            `json:"force,omitempty"`
	Bare         bool            `json:"bare,omitempty"`
	SDK          bool            `json:"sdk,omitempty"`
	Mode         types.ImageMode `json:"mode,omitempty"`
	Runs         int             `json:"runs,omitempty"`
}

func (r *retainedRecipe) stored() storedRecipe {
	return storedRecipe{
		Sources: r.Sources, By: r.By, FromTemplate: r.FromTemplate, Steps: r.Steps, StartCommand: r.StartCommand, ReadyCommand: r.ReadyCommand,
		Force: r.Force, Bare: r.Bare, SDK: r.SDK, Mode: r.Mode, Runs: r.runs,
	}
}

func (s *storedRecipe) retained() *retainedRecipe {
	return &retainedRecipe{runs: s.Runs, Recipe: Recipe{
		Sources: s.Sources, By: s.By, FromTemplate: s.FromTemplate, Steps: s.Steps, StartCommand: s.StartCommand, ReadyCommand: s.ReadyCommand,
		Force: s.Force, Bare: s.Bare, SDK: s.SDK, Mode: s.Mode,
	}}
}

// LoadRecipes reads the recipes of unfinished builds. st is nil on a node.
func (bd *builder) LoadRecipes(ctx context.Context, st *store.Store) error {
	return bd.recipes.Load(ctx, st, "build-recipes")
}

// storeRecipe stores a task's recipe for the next server, unless it has credentials.
func (bd *builder) storeRecipe(ctx context.Context, t *task) {
	r := t.recipe
	if r == nil || r.RegistryUsername+r.RegistryPassword != "" || len(r.RunEnv)+len(r.Secrets) > 0 {
		return
	}
	text, err := json.Marshal(r.stored())
	if err == nil && len(text) <= maxStoredRecipe {
		err = bd.recipes.Put(ctx, t.build, r.stored())
	}
	if err != nil {
		bd.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "recipe of a build not stored", slog.String("build_id", t.build), cluster.ErrAttr(err))
	}
}

func (bd *builder) deleteRecipe(ctx context.Context, build string) {
	_ = bd.recipes.DeleteRecord(ctx, build) // the next server deletes what remains
}

// inheritedBuilds returns the builds that an earlier server has started, and deletes the recipes of all others.
func (bd *builder) inheritedBuilds(ctx context.Context) (tasks []task, err error) {
	recipes := bd.recipes.All() // first, because a recipe is stored after the start of its build
	all, err := bd.Select(ctx, With(traitUnfinished))
	if err != nil {
		return nil, fmt.Errorf("find unfinished builds: %w", err)
	}
	for _, t := range all {
		for _, b := range t.Builds {
			if b.State != types.BuildBuilding {
				continue
			}
			next := task{template: t.ID, build: b.ID}
			if stored, ok := recipes[b.ID]; ok {
				next.recipe = stored.retained()
			}
			if delete(recipes, b.ID); !bd.Builds.get(b.ID).started { // builds of this process arrive through the queue
				tasks = append(tasks, next)
			}
		}
	}
	for build := range recipes {
		bd.deleteRecipe(ctx, build)
	}
	return tasks, nil
}

// startAgain queues a build that no node has. Errors: errBuildLost, and those of StartBuild.
func (c *Manager) startAgain(ctx context.Context, lost *task) error {
	if lost.recipe == nil || lost.recipe.runs >= maxRuns {
		return errBuildLost
	}
	t, err := c.Records.Template(ctx, string(lost.template))
	b, _ := t.Build(lost.build)
	if err != nil || b.State != types.BuildBuilding {
		return errors.Join(errBuildLost, err)
	}
	if err := c.discardCheckpoint(ctx, b.ID); err != nil {
		return errors.Join(errBuildLost, err)
	}
	next, err := c.plan(types.InProject(ctx, t.Project), t, b.ID, lost.recipe.Recipe)
	if err != nil {
		return fmt.Errorf("%w: %w", errBuildLost, err)
	}
	c.Builds.retainLog(b.ID)
	if err := c.beginAgain(ctx, &t, &next); err != nil {
		next.release()
		return err
	}
	next.recipe = lost.recipe
	c.setSize(&next, b.Resources)
	c.Builds.log(b.ID, "queued", logEntry("warn", "the node or the server was restarted; the build starts again"))
	if next.queued {
		c.Builds.enqueue(next)
		return nil
	}
	next.queued = true // runTask counts the run
	c.Builds.start(next)
	return nil
}

// beginAgain is mergeOrBegin for a build that has run before. The tags of its base may have moved, so it records the new plan.
func (c *Manager) beginAgain(ctx context.Context, t *types.Template, next *task) (err error) {
	if next.queued, err = c.beginBuild(t, next); err != nil {
		return err
	}
	_, _, err = c.markStarted(ctx, t.ID, next, types.BuildBuilding)
	return err
}

// discardCheckpoint deletes what an earlier run has saved under the build's ID, which the next run uses again.
func (bd *builder) discardCheckpoint(ctx context.Context, build string) error {
	ctx, cancel := context.WithTimeout(ctx, bd.cluster.Limits.CallDeadline)
	defer cancel()
	nodes := bd.cluster.Images.Holders(build)
	if last := bd.Builds.get(build).node; last != "" && !slices.Contains(nodes, last) { // it may not have registered yet
		nodes = append(nodes, last)
	}
	for _, node := range nodes {
		agent, err := bd.cluster.Agent(node)
		if err == nil {
			_, err = agent.RemoveCheckpoint(ctx, &agentv1.RemoveCheckpointRequest{CheckpointId: build})
		}
		if err = wire.FromNode(node, err); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return err
		}
		bd.cluster.Images.Set(node, build, false)
	}
	return nil
}
