package v1

import (
	"cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func templateToWire(t types.Template) client.Template {
	w := client.Template{
		ID: string(t.ID), Kind: string(t.Kind), Project: t.Project.String(), Names: t.Names, Public: t.Public, Tags: make(map[string]client.Tag, len(t.Tags)),
		Builds: each(t.Builds, templateBuildToWire), SourceSandbox: string(t.SourceSandbox),
		Placement: templates.PlacementText(t.Placement), NodeSelector: t.NodeSelector, NodeAffinity: t.NodeAffinity, Tolerations: t.Tolerations,
		IdleTimeout: t.IdleTimeout, CheckpointEvery: t.CheckpointEvery, Engine: t.EngineName(), Egress: listsToWire(t.Egress),
		CreatedAt: t.CreatedAt, UpdatedAt: t.UpdatedAt,
	}
	if w.Names == nil {
		w.Names = []string{}
	}
	for i := range w.Builds {
		w.Builds[i].AgentOutdated = w.Builds[i].AgentOutdated && templates.HasOwnAgent(&t)
	}
	for name, tag := range t.Tags {
		w.Tags[name] = client.Tag(tag)
	}
	return w
}

func templateBuildToWire(b types.Build) client.TemplateBuild {
	return client.TemplateBuild{
		ID: b.ID, State: b.State, Error: b.Error, FailedStep: b.FailedStep, ImageDigest: b.ImageDigest, ImageBytes: b.ImageBytes,
		Checkpoint: string(b.Checkpoint), CheckpointBytes: b.CheckpointBytes, Resources: resourcesToWire(b.Resources),
		Guest:        client.GuestSettings{Env: b.Guest.Env, User: b.Guest.User, WorkDir: b.Guest.WorkDir},
		StartCommand: b.StartCommand, ReadyCommand: b.ReadyCommand, Source: b.Source,
		CreatedAt: b.CreatedAt, FinishedAt: b.FinishedAt, AddedBytes: *cmp.Or(b.AddedBytes, &b.ImageBytes), AgentOutdated: templates.IsAgentOutdated(&b),
	}
}

func buildToWire(b templates.Build) client.Build {
	w := client.Build{
		ID: b.ID, TemplateID: string(b.TemplateID), State: b.State, Step: b.Step, Progress: b.Progress,
		Entries: each(b.Entries, logToWire), Error: b.Error, FailedStep: b.FailedStep,
	}
	if b.State == types.BuildReady {
		made := templateBuildToWire(b.Result)
		w.Result = &made
	}
	return w
}

func stepFromWire(s client.BuildStep) recipe.Step { return recipe.Step(s) }

func (h *templateHandler) toWire(t types.Template) client.Template {
	w := templateToWire(t)
	w.DeleteAt = h.retention.TemplateDeleteAt(&t)
	return w
}
