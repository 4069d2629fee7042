package cluster

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/grant"
)

type automaticKey struct{}

// Automatic marks the context of work that no client has requested. The server runs all of its loops with it.
func Automatic(ctx context.Context) context.Context {
	return context.WithValue(ctx, automaticKey{}, true)
}

// Confirmed undoes Automatic, for a deletion that is right however old the records are. Either a client has requested it, or it follows from
// what the nodes report now.
func Confirmed(ctx context.Context) context.Context {
	return context.WithValue(ctx, automaticKey{}, false)
}

func isAutomatic(ctx context.Context) bool {
	automatic, _ := ctx.Value(automaticKey{}).(bool)
	return automatic
}

// MayDelete is the gate for deletions. It is closed to automatic ones during a restore, because a restored record can make current data
// look expired or orphaned. The clients that Agent returns check it themselves. Errors: ErrUnavailable.
func (c *Cluster) MayDelete(ctx context.Context) error {
	if isAutomatic(ctx) && c.Restoring.Load() {
		return errdefs.Unavailablef("automatic deletions wait for `cloister restore finish`")
	}
	return nil
}

// IsGone reports whether a sandbox or VM cannot run again. One on an offline node can.
func (c *Cluster) IsGone(id types.SandboxID) bool {
	if _, isVM := c.VMs.get(id); isVM || c.Index.Has(id) && !c.Index.IsDeleted(id) || c.Records.Any(id) || c.Points.Has(id) {
		return false
	}
	_, known := c.Nodes.Record(id.Node())
	return !known || c.Nodes.IsReporting(id.Node())
}

// gatedAgent passes the commands that delete a node's data through MayDelete, and adds grants to those that name peers.
type gatedAgent struct {
	agentv1connect.AgentServiceClient
	cluster *Cluster
	node    types.NodeID
}

func gated[Request, Response any](ctx context.Context, c *Cluster, req *Request, call func(context.Context, *Request) (*Response, error)) (*Response, error) {
	if err := c.MayDelete(ctx); err != nil {
		return nil, err
	}
	return call(ctx, req)
}

func (a gatedAgent) Kill(ctx context.Context, req *agentv1.KillRequest) (*agentv1.KillResponse, error) {
	return gated(ctx, a.cluster, req, a.AgentServiceClient.Kill)
}

func (a gatedAgent) Forget(ctx context.Context, req *agentv1.ForgetRequest) (*agentv1.ForgetResponse, error) {
	return gated(ctx, a.cluster, req, a.AgentServiceClient.Forget)
}

func (a gatedAgent) EvictImage(ctx context.Context, req *agentv1.EvictImageRequest) (*agentv1.EvictImageResponse, error) {
	return gated(ctx, a.cluster, granted(a, req, grant.Retention(req.GetImageDigest())), a.AgentServiceClient.EvictImage)
}

func (a gatedAgent) RemoveCheckpoint(ctx context.Context, req *agentv1.RemoveCheckpointRequest) (*agentv1.RemoveCheckpointResponse, error) {
	return gated(ctx, a.cluster, req, a.AgentServiceClient.RemoveCheckpoint)
}

func (a gatedAgent) RemoveImageCopy(ctx context.Context, req *agentv1.RemoveImageCopyRequest) (*agentv1.RemoveImageCopyResponse, error) {
	return gated(ctx, a.cluster, req, a.AgentServiceClient.RemoveImageCopy)
}

func (a gatedAgent) RemoveTemplate(ctx context.Context, req *agentv1.RemoveTemplateRequest) (*agentv1.RemoveTemplateResponse, error) {
	return gated(ctx, a.cluster, req, a.AgentServiceClient.RemoveTemplate)
}

func (a gatedAgent) RemoveVolume(ctx context.Context, req *agentv1.RemoveVolumeRequest) (*agentv1.RemoveVolumeResponse, error) {
	return gated(ctx, a.cluster, req, a.AgentServiceClient.RemoveVolume)
}
