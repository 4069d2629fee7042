package standalone

import (
	"context"
	"testing"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

// permits records the Permitted field of requests.
type permits struct {
	agentv1connect.AgentServiceClient
	given []bool
}

// Resume implements agent.v1.
func (p *permits) Resume(_ context.Context, req *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error) {
	p.given = append(p.given, req.GetPermitted())
	return &agentv1.ResumeResponse{}, nil
}

// Rollback implements agent.v1.
func (p *permits) Rollback(_ context.Context, req *agentv1.RollbackRequest) (*agentv1.RollbackResponse, error) {
	p.given = append(p.given, req.GetPermitted())
	return &agentv1.RollbackResponse{}, nil
}

// TestLocalResumeIsNotPermitted checks that a node without a server never resumes a sandbox that another node may have restored.
func TestLocalResumeIsNotPermitted(t *testing.T) {
	node := &permits{}
	own := ownCommands{permitted: node}
	_, err := own.Resume(t.Context(), &agentv1.ResumeRequest{Permitted: true})
	if err != nil {
		t.Error(err)
	}
	if _, err := own.Rollback(t.Context(), &agentv1.RollbackRequest{Permitted: true}); err != nil {
		t.Error(err)
	}
	if len(node.given) != 2 || node.given[0] || node.given[1] {
		t.Errorf("permitted: %v; want false twice", node.given)
	}
	if _, err := own.Guard(t.Context(), &agentv1.GuardRequest{}); err == nil {
		t.Error("Guard succeeded on a node without a server")
	}
}

// TestLocalAPIEvictsNothing checks that the local API's eviction job, which a full disk starts, does not fail.
func TestLocalAPIEvictsNothing(t *testing.T) {
	if resp, err := (ownCommands{}).ListUnusedImages(t.Context(), nil); err != nil || len(resp.GetImageDigests()) > 0 {
		t.Errorf("unused images: %v, %v; want none", resp, err)
	}
}
