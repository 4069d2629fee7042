package templates

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Version 0.1 cached an image's configuration with its files, keyed by their content. Templates from different sources with identical files
// all got the first source's environment, commands and size. This file gives each such build the configuration of its own source.

// sourceConfig is the part of an image's configuration that a template inherits.
type sourceConfig struct {
	source       string
	env          map[string]string
	config       types.ImageConfig
	start, ready string
	size         types.Resources
}

// configRepair repairs the configuration of builds from version 0.1.
type configRepair struct{ *Manager }

// run returns once no build is left to repair. A repair needs a ready node.
func (oc *configRepair) run(ctx context.Context) {
	if oc.cluster.Limits.Standalone {
		return // the server owns the templates
	}
	for ctx.Err() == nil {
		if !oc.anyReady() {
			retry.Wait(ctx, retryAfter)
			continue
		}
		if oc.repairAll(ctx) {
			return
		}
		retry.Wait(ctx, sweepInterval)
	}
}

// foreign reports whether a build got the configuration of a source that it did not request. Builds on top of another template have no
// sources, and E2B's default base image may have been replaced by `base`, so neither counts.
func foreign(b *types.Build) bool {
	plain := func(source string) string { return path.Clean(strings.TrimPrefix(source, "docker://")) }
	if len(b.Sources) == 0 || b.Source == "" || (Recipe{Sources: b.Sources}).fromDefaultBase() {
		return false
	}
	return !slices.ContainsFunc(b.Sources, func(s string) bool { return plain(s) == plain(b.Source) })
}

// repairAll reports whether it has settled every build.
func (oc *configRepair) repairAll(ctx context.Context) bool {
	all, err := oc.Select(ctx, With(traitUnconfigured))
	if err != nil {
		oc.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "template configurations not checked", cluster.ErrAttr(err))
		return false
	}
	var on, below []func() error
	mistaken := map[string]string{} // the name of an affected template, by the source whose configuration it has
	for _, t := range all {
		for _, b := range t.Builds {
			if t.Kind != types.TemplateBuilt || b.State != types.BuildReady || b.Config != nil {
				continue
			}
			if foreign(&b) {
				mistaken[b.Source] = NameFor(t, string(t.ID))
				below = append(below, func() error { return oc.repairConfig(ctx, t, b) })
				continue
			}
			on = append(on, func() error { return oc.confirmConfig(ctx, t, b, mistaken[b.Source]) })
		}
	}
	// Check the builds that may derive from an affected template first. The repair removes the evidence.
	settled := true
	for _, settle := range append(on, below...) {
		if err := settle(); err != nil && !errors.Is(err, errDone) && ctx.Err() == nil {
			oc.cluster.Log.LogAttrs(ctx, slog.LevelDebug, "template configuration not repaired yet", cluster.ErrAttr(err))
			settled = false
		}
	}
	return settled
}

// confirmConfig copies the configuration that the node cached into the record of an unaffected build.
func (oc *configRepair) confirmConfig(ctx context.Context, t types.Template, b types.Build, mistaken string) error {
	kept, err := oc.recorded(ctx, &b)
	if err != nil {
		return err
	}
	if err := oc.updateConfig(ctx, t.ID, b.ID, func(b *types.Build) { b.Config = &kept.config }); err != nil {
		return err
	}
	if mistaken != "" && len(b.Sources) == 0 {
		oc.cluster.Emit(ctx, configEvent("template_outdated", t, &b, fmt.Sprintf(
			"template %s may have the configuration of another image, %s; if it was built from template %s, rebuild it",
			nameOfBuild(t, &b), b.Source, mistaken)))
	}
	return nil
}

// repairConfig replaces the foreign configuration of a build with that of its own source.
func (oc *configRepair) repairConfig(ctx context.Context, t types.Template, b types.Build) error {
	kept, err := oc.recorded(ctx, &b)
	if err != nil {
		return err
	}
	own, unread := oc.describe(ctx, &b, &agentv1.DescribeImageRequest{Sources: b.Sources})
	next := repaired(b, kept, own, oc.cluster.Limits.DefaultResources)
	if err := oc.updateConfig(ctx, t.ID, b.ID, func(b *types.Build) { *b = next }); err != nil {
		return err
	}
	if b.Checkpoint != "" {
		oc.freeCheckpoint(ctx, b.ID)
	}
	had := fmt.Sprintf("template %s had the configuration of another image with the same files, %s", nameOfBuild(t, &b), b.Source)
	if unread == nil {
		unread = oc.rebuild(ctx, t, &next)
	}
	if unread != nil {
		oc.cluster.Emit(ctx, configEvent("template_outdated", t, &b, fmt.Sprintf("%s; that configuration was removed, but the correct one is unavailable (%v): rebuild the template", had, unread)))
		return nil
	}
	oc.cluster.Emit(ctx, configEvent("template_corrected", t, &b, had+"; it now has the correct one"))
	return nil
}

// rebuild rebuilds a repaired build that has a start or ready command, because the command ran with the wrong settings.
func (oc *configRepair) rebuild(ctx context.Context, t types.Template, b *types.Build) error {
	var tags []string
	for tag, means := range t.Tags {
		if means.BuildID == b.ID {
			tags = append(tags, tag)
		}
	}
	if b.StartCommand == "" && b.ReadyCommand == "" || len(tags) == 0 {
		return nil
	}
	slices.Sort(tags)
	_, _, err := oc.BuildTemplate(ctx, BuildSpec{
		Name: string(t.ID) + ":" + tags[0], Tags: tags[1:], Resources: b.Resources, Recipe: Recipe{FromTemplate: string(t.ID) + ":" + b.ID},
	})
	return err
}

// repaired returns b with the cached configuration replaced by that of its own source. Variables set by build steps are retained, unless
// they derive from the foreign values.
func repaired(b types.Build, kept, own sourceConfig, standard types.Resources) types.Build {
	env := maps.Clone(own.env)
	if env == nil {
		env = map[string]string{}
	}
	for name, value := range b.Guest.Env {
		if kept.source != "" && !derivedFrom(name, value, kept.env, own.env) {
			env[name] = value
		}
	}
	b.Guest.Env = env
	if b.Resources == cluster.OrElse(kept.size, standard) {
		b.Resources = cluster.OrElse(own.size, standard)
	}
	if b.StartCommand == kept.start {
		b.StartCommand = own.start
		if b.ReadyCommand == kept.ready {
			b.ReadyCommand = own.ready
		}
	}
	b.Source, b.Config = own.source, &own.config
	b.Checkpoint, b.CheckpointBytes, b.MadeOn = "", 0, nil
	return b
}

// derivedFrom reports whether a variable comes from the other image, or contains one of its values that is too long to match by accident.
func derivedFrom(name, value string, other, own map[string]string) bool {
	const telling = 8
	if was, ok := other[name]; ok && was == value {
		return true
	}
	for name, secret := range other {
		if len(secret) >= telling && own[name] != secret && strings.Contains(value, secret) {
			return true
		}
	}
	return false
}

// updateConfig changes a build that has no configuration yet. Errors: errDone if it has one.
func (oc *configRepair) updateConfig(ctx context.Context, id types.TemplateID, build string, change func(*types.Build)) error {
	_, err := oc.changeTemplate(ctx, id, func(t *types.Template) error {
		return changeBuild(t, build, func(b *types.Build) error {
			if b.Config != nil {
				return errDone
			}
			change(b)
			return nil
		})
	})
	return err
}

// recorded returns the configuration that a node cached with the build's image. It is empty if no node has one for the build's source.
func (oc *configRepair) recorded(ctx context.Context, b *types.Build) (sourceConfig, error) {
	kept, err := oc.describe(ctx, b, &agentv1.DescribeImageRequest{ImageDigest: b.ImageDigest})
	if errors.Is(err, errdefs.ErrNotFound) || err == nil && kept.source != b.Source {
		return sourceConfig{}, nil
	}
	return kept, err
}

// describe queries the nodes that have a build's image until one succeeds.
func (oc *configRepair) describe(ctx context.Context, b *types.Build, req *agentv1.DescribeImageRequest) (sourceConfig, error) {
	err := errdefs.Unavailablef("no ready node has image %s", b.ImageDigest)
	for _, node := range oc.cluster.Images.Suppliers(b.ImageDigest) {
		var w *agentv1.DescribeImageResponse
		if w, err = oc.describeAt(ctx, node, req); err == nil {
			return sourceConfigFromWire(w), nil
		}
	}
	return sourceConfig{}, err
}

func (oc *configRepair) describeAt(ctx context.Context, node types.NodeID, req *agentv1.DescribeImageRequest) (*agentv1.DescribeImageResponse, error) {
	agent, err := oc.cluster.Agent(node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, oc.cluster.Limits.CallDeadline)
	defer cancel()
	w, err := agent.DescribeImage(ctx, req)
	return w, wire.FromNode(node, err)
}

func sourceConfigFromWire(w *agentv1.DescribeImageResponse) sourceConfig {
	s := sourceConfig{
		source: w.GetConfig().GetSource(), env: w.GetEnv(), start: w.GetStartCommand(), ready: w.GetReadyCommand(),
		size: wire.ResourcesFromWire(w.GetResources()),
	}
	if config := wire.ConfigFromWire(w.GetConfig()); config != nil {
		s.config = *config
	}
	return s
}

// nameOfBuild returns the template's name with a tag that points to the build.
func nameOfBuild(t types.Template, b *types.Build) string {
	name := NameFor(t, string(t.ID))
	for _, tag := range sortedTags(t) {
		if t.Tags[tag].BuildID == b.ID && tag != types.DefaultTag {
			return name + ":" + tag
		}
	}
	return name
}

func configEvent(kind string, t types.Template, b *types.Build, message string) cluster.Event {
	return cluster.Event{Type: kind, Project: t.Project, Message: message, Fields: map[string]string{"template_id": string(t.ID), "build_id": b.ID}}
}
