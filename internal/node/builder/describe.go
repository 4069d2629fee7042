package builder

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// maxLabelBytes limits the image labels that a template's record stores.
const maxLabelBytes = 16 << 10

// DescribeImage returns an image's configuration from its source, or the one that version 0.1 stored with the image.
func (b *Builder) DescribeImage(ctx context.Context, req *agentv1.DescribeImageRequest) (*agentv1.DescribeImageResponse, error) {
	o := buildSpec{image: image.Request{Sources: req.GetSources()}, base: req.GetImageDigest()}
	err := o.checkBase()
	var output image.Built
	switch {
	case err != nil:
	case o.base != "":
		output, err = b.images.Recorded(ctx, o.base)
	default:
		output, err = b.images.Describe(ctx, o.image)
	}
	if err != nil {
		return nil, err
	}
	labels := output.Config.Labels
	return &agentv1.DescribeImageResponse{
		Config: toWireConfig(&output), Env: envOf(output.Config.Env), StartCommand: labels[image.LabelStart], ReadyCommand: labels[image.LabelReady],
		Resources: wire.ResourcesToWire(pushedSize(labels)),
	}, nil
}

func toWireConfig(im *image.Built) *agentv1.ImageConfig {
	c := &im.Config
	return &agentv1.ImageConfig{Source: im.Source, Entrypoint: c.Entrypoint, Cmd: c.Cmd, Labels: c.Labels}
}

// configFor returns the part of an image's configuration that the template's record stores.
func (bd *build) configFor(im *image.Built) *agentv1.ImageConfig {
	c := toWireConfig(im)
	user, _, _ := strings.Cut(im.Config.User, ":")
	if user == "" && im.Config.Labels[image.LabelRootFS] != "" {
		user = recipe.DefaultUser
	}
	c.User, c.Workdir = wire.Clip(cmp.Or(user, "root"), maxSourceBytes), wire.Clip(im.Config.WorkDir, maxSourceBytes)
	n := 0
	for label, value := range c.GetLabels() {
		n += len(label) + len(value)
	}
	if n > maxLabelBytes {
		bd.info(stepBase, fmt.Sprintf("the image's labels have %d bytes, over the limit of %d: they are omitted when the template is pushed", n, maxLabelBytes))
		c.Labels = nil
	}
	return c
}

// pushedSize returns the resources of the template that an image was pushed from. Missing values are 0.
func pushedSize(labels map[string]string) types.Resources {
	read := func(label string) int64 {
		n, err := strconv.ParseInt(labels[label], 10, 64)
		if err != nil {
			return 0
		}
		return max(n, 0)
	}
	return types.Resources{MilliCPU: read(image.LabelCPU), MemoryBytes: read(image.LabelMemory), DiskBytes: read(image.LabelDisk)}
}

// envOf reads an image's environment.
func envOf(entries []string) map[string]string {
	var env map[string]string
	for _, entry := range entries {
		name, value, ok := strings.Cut(entry, "=")
		if !ok || name == "" {
			continue
		}
		if env == nil {
			env = map[string]string{}
		}
		env[name] = value
	}
	return env
}

// baseSettings returns the settings before the first step. In E2B's mode, sandboxes run as "user" in its home directory unless a step
// changes that, or the image was pushed from a template.
func baseSettings(o *buildSpec, base *image.Built) types.GuestSettings {
	if o.base != "" {
		return o.guest
	}
	g := types.GuestSettings{Env: envOf(base.Config.Env)}
	delete(g.Env, types.ImageModeVariable)
	if base.Mode == types.ImageModeDocker {
		g.Env = envOf(append(slices.Clip(base.Config.Env), types.ImageModeVariable+"="+string(base.Mode)))
		user, _, _ := strings.Cut(base.Config.User, ":")
		g.User, g.WorkDir = cmp.Or(user, "root"), path.Join("/", base.Config.WorkDir)
	} else if base.Config.Labels[image.LabelRootFS] != "" {
		g.User, g.WorkDir = base.Config.User, base.Config.WorkDir
	}
	return g
}
