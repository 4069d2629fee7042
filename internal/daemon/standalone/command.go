package standalone

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

// ownNode connects the local API to this process's node.
type ownNode struct {
	own
	// builds permits template builds.
	builds bool
}

// Agent returns the node's agent, restricted to the commands that need no server.
func (o ownNode) Agent(id types.NodeID) (agentv1connect.AgentServiceClient, bool) {
	agent, ok := o.own.Agent(id)
	commands := ownCommands{permitted: agent}
	if o.builds {
		return buildCommands{commands, agent}, ok
	}
	return commands, ok
}

// buildCommands are the commands of a node that has no server yet.
type buildCommands struct {
	ownCommands
	agent agentv1connect.AgentServiceClient
}

// Build starts a template build.
func (b buildCommands) Build(ctx context.Context, req *agentv1.BuildRequest) (*agentv1.BuildResponse, error) {
	return b.agent.Build(ctx, req)
}

// ownCommands are the commands that a node may send to itself. Only the server may manage template and checkpoint files, or move sandboxes.
type ownCommands struct {
	permitted
	refused
}

// permitted lists the allowed commands. All others are rejected.
type permitted interface {
	reads
	settings
	saves
	Create(context.Context, *agentv1.CreateRequest) (*agentv1.CreateResponse, error)
	Kill(context.Context, *agentv1.KillRequest) (*agentv1.KillResponse, error)
	CancelBuild(context.Context, *agentv1.CancelBuildRequest) (*agentv1.CancelBuildResponse, error)
}

type saves interface {
	Pause(context.Context, *agentv1.PauseRequest) (*agentv1.PauseResponse, error)
	Resume(context.Context, *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error)
	Rollback(context.Context, *agentv1.RollbackRequest) (*agentv1.RollbackResponse, error)
	Evacuate(context.Context, *agentv1.EvacuateRequest) (*agentv1.EvacuateResponse, error)
}

type settings interface {
	SetTimeout(context.Context, *agentv1.SetTimeoutRequest) (*agentv1.SetTimeoutResponse, error)
	SetEgress(context.Context, *agentv1.SetEgressRequest) (*agentv1.SetEgressResponse, error)
}

type reads interface {
	Get(context.Context, *agentv1.GetRequest) (*agentv1.GetResponse, error)
	Metrics(context.Context, *agentv1.MetricsRequest) (*agentv1.MetricsResponse, error)
	Logs(context.Context, *agentv1.LogsRequest) (*agentv1.LogsResponse, error)
	GetBuild(context.Context, *agentv1.GetBuildRequest) (*agentv1.GetBuildResponse, error)
}

// Resume resumes a sandbox only if no other node can have restored it, because only the server knows about other nodes.
func (o ownCommands) Resume(ctx context.Context, req *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error) {
	req.Permitted = false
	return o.permitted.Resume(ctx, req)
}

// Rollback is like Resume.
func (o ownCommands) Rollback(ctx context.Context, req *agentv1.RollbackRequest) (*agentv1.RollbackResponse, error) {
	req.Permitted = false
	return o.permitted.Rollback(ctx, req)
}

// refused rejects every command. It defines clear errors for the commands that users can trigger. Its other methods are embedded deeper in
// ownCommands than those of permitted, which therefore take precedence.
type refused struct {
	agentv1connect.UnimplementedAgentServiceHandler
}

// Push returns ErrUnsupported.
func (refused) Push(context.Context, *agentv1.PushRequest) (*agentv1.PushResponse, error) {
	return nil, clusterOnly("templates are")
}

// Snapshot returns ErrUnsupported.
func (refused) Snapshot(context.Context, *agentv1.SnapshotRequest) (*agentv1.SnapshotResponse, error) {
	return nil, clusterOnly("snapshots are")
}

// ListUnusedImages lists none, because only the server knows whether another node has a copy.
func (refused) ListUnusedImages(context.Context, *agentv1.ListUnusedImagesRequest) (*agentv1.ListUnusedImagesResponse, error) {
	return &agentv1.ListUnusedImagesResponse{}, nil
}

func clusterOnly(what string) error {
	return errdefs.Unsupportedf("%s managed by the cluster: send the request to the server", what)
}
