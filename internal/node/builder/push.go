package builder

import (
	"context"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Push starts writing a template's image to a registry or a file. GetBuild and CancelBuild work on it as on a build.
func (b *Builder) Push(_ context.Context, req *agentv1.PushRequest) (*agentv1.PushResponse, error) {
	switch id, digest, to := req.GetBuildId(), req.GetImageDigest(), req.GetDestination(); {
	case checkpoint.CheckID(id) != nil:
		return nil, errdefs.Invalidf("build id %.80q: expected 1 to 64 characters of a-z, 0-9 and '-'", id)
	case !store.IsDigest(digest):
		return nil, errdefs.Invalidf("image digest %.80q: expected sha256: and 64 hex digits", digest)
	case to == "" || len(to) > maxSourceBytes:
		return nil, errdefs.Invalidf("destination of %d bytes: expected 1 to %d", len(to), maxSourceBytes)
	}
	g := wire.GuestFromWire(req.GetGuest())
	output := req.GetConfig()
	r := image.PushRequest{
		Digest: req.GetImageDigest(), Destination: req.GetDestination(), Project: types.Project(req.GetProject()).String(),
		Username: req.GetRegistryUsername(), Password: req.GetRegistryPassword(), Restrictions: askerOf(req.GetAskedBy()),
		Env: g.Env, User: g.User, WorkDir: g.WorkDir,
		Entrypoint: output.GetEntrypoint(), Cmd: output.GetCmd(), Labels: output.GetLabels(), StartCommand: req.GetStartCommand(), ReadyCommand: req.GetReadyCommand(),
		Resources: wire.ResourcesFromWire(req.GetResources()),
	}
	bd, mine := b.begin(types.TemplateID(req.GetTemplateId()), req.GetBuildId())
	if !mine {
		return &agentv1.PushResponse{}, nil
	}
	err := b.startBuild(bd, b.builds, req.GetProject(), r.Digest, func(ctx context.Context) (buildResult, error) {
		ctx, release := b.disk.WithClaim(ctx, types.ParseProject(r.Project))
		defer release()
		bd.stage("push", 0, 1)
		if err := b.images.Push(ctx, r, bd.report); err != nil {
			b.log.WarnContext(ctx, "push failed", slog.String("build_id", bd.id), slog.String("image", r.Digest), slog.Any("err", err))
			return buildResult{}, err
		}
		b.log.InfoContext(ctx, "push done", slog.String("build_id", bd.id), slog.String("image", r.Digest))
		return buildResult{image: store.Image{Digest: r.Digest}, guest: g, done: "pushed to " + r.Destination}, nil
	})
	if err != nil {
		return nil, err
	}
	return &agentv1.PushResponse{}, nil
}
