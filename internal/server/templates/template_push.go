package templates

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// PushRequest describes where to push a template's image.
type PushRequest struct {
	// Template is [namespace/]alias[:tag] or id[:tag].
	Template string
	// Destination is a registry reference, oci:PATH or docker-archive:PATH.
	Destination string
	// Node is the node that pushes, or empty for any node that has the image.
	Node types.NodeID
	// By is the caller's role, as in Recipe.
	By types.KeyRole
	// RegistryUsername and RegistryPassword are used once and never stored.
	RegistryUsername string
	RegistryPassword string
}

// pushNode returns the node that pushes an image. That node first fetches an image that only the bucket has, or only nodes of
// other projects.
// Errors: ErrConflict if only other nodes than the requested one have the image, ErrUnavailable if it has no source.
func (c *Manager) pushNode(ctx context.Context, id types.TemplateID, image string, req *PushRequest) (node types.NodeID, err error) {
	project := types.ScopeOf(ctx).Project()
	if err := c.cluster.Nodes.RecordOf(req.Node).Projects.Check(project); err != nil { // the request has the project's registry login
		return "", err
	}
	holders := slices.DeleteFunc(c.cluster.Images.Holders(image), func(n types.NodeID) bool { return !c.cluster.Nodes.RecordOf(n).Projects.Serves(project) })
	switch {
	case len(holders) == 0 && c.cluster.Images.Fetchable(image):
		if node = req.Node; node == "" {
			if node, err = c.nodeFor(&agentv1.BuildRequest{BaseImageDigest: image, Cache: string(project)}); err != nil {
				return "", err
			}
		}
		ctx, cancel := context.WithTimeout(ctx, cluster.CopyDeadline)
		defer cancel()
		return node, c.cluster.Fetch(ctx, node, &agentv1.FetchRequest{ImageDigest: image, TemplateId: string(id), Project: types.ScopeOf(ctx).Project().String()})
	case len(holders) == 0:
		return "", errdefs.Unavailablef("no ready node has the image of template %q", req.Template)
	case req.Node == "":
		return holders[0], nil
	case !slices.Contains(holders, req.Node):
		return "", errdefs.Conflictf("node %s has no copy of template %q yet; start a sandbox there to fetch one: `cloister sandbox create %[2]s -m cloister.dev/node-selector=cloister.dev/node=%[1]s`",
			req.Node, req.Template)
	}
	return req.Node, nil
}

// PushTemplate starts pushing a template's image, and returns an ID for GetBuild and CancelBuild.
// Errors: ErrInvalid, ErrNotFound, ErrUnsupported for a snapshot, ErrConflict for a node without a copy, ErrExhausted, ErrUnavailable.
func (c *Manager) PushTemplate(ctx context.Context, req PushRequest) (types.Template, string, error) {
	none := func(err error) (types.Template, string, error) { return types.Template{}, "", err }
	bad := strings.ContainsFunc(req.Destination, func(r rune) bool { return r < ' ' })
	if req.Destination == "" || len(req.Destination) > maxSourceLen || bad {
		return none(errdefs.Invalidf("destination %.80q: must be a registry reference, oci:PATH or docker-archive:PATH", req.Destination))
	}
	if req.By != types.KeyRoot {
		if err := c.checkPaths(req.Destination); err != nil {
			return none(err)
		}
	}
	t, b, err := c.ResolveBuild(ctx, req.Template)
	if err != nil {
		return none(err)
	}
	if t.Kind == types.TemplateSnapshot {
		return none(errdefs.Unsupportedf("template %q is a snapshot; only built templates can be pushed", req.Template))
	}
	if b, err = c.Use(ctx, &t, b); err != nil {
		return none(err)
	}
	holder, err := c.pushNode(ctx, t.ID, b.ImageDigest, &req)
	if err != nil {
		return none(err)
	}
	id := NewBuildID()
	if _, err := c.Builds.begin(id, types.ScopeOf(ctx).Project(), "", 0, false); err != nil {
		return none(err)
	}
	if err := c.pushFrom(ctx, holder, req, &agentv1.PushRequest{
		BuildId: id, TemplateId: string(t.ID), ImageDigest: b.ImageDigest, Guest: wire.GuestToWire(b.Guest),
		StartCommand: b.StartCommand, ReadyCommand: b.ReadyCommand, Resources: wire.ResourcesToWire(b.Resources),
		Config: wire.ConfigToWire(&b), Project: string(types.ScopeOf(ctx).Project()),
	}); err != nil {
		c.Builds.end(id)
		return none(fmt.Errorf("push template %q: %w", req.Template, err))
	}
	return t, id, nil
}

func (c *Manager) pushFrom(ctx context.Context, node types.NodeID, req PushRequest, msg *agentv1.PushRequest) error {
	agent, err := c.cluster.Agent(node)
	if err != nil {
		return err
	}
	msg.AskedBy = wireRole(req.By)
	msg.Destination, msg.RegistryUsername, msg.RegistryPassword = req.Destination, req.RegistryUsername, req.RegistryPassword
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CallDeadline)
	defer cancel()
	if _, err := agent.Push(ctx, msg); err != nil {
		return wire.FromNode(node, err)
	}
	c.Builds.set(msg.GetBuildId(), node)
	c.Builds.start(task{build: msg.GetBuildId()})
	return nil
}
