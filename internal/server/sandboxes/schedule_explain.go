package sandboxes

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// ScheduleQuery describes a sandbox for a dry run of the scheduler.
type ScheduleQuery struct {
	// Template is a name or ID. The default is "base".
	Template string
	// Resources override the template's, except for zero fields.
	Resources types.Resources
	// Metadata may have scheduling constraints, as in a create.
	Metadata map[string]string
}

// ExplainSchedule evaluates every node for a sandbox without creating it. A real create compares only a random sample of the accepted
// nodes. Errors: the validation errors of Create. A lack of capacity is part of the result.
func (c *Manager) ExplainSchedule(ctx context.Context, q ScheduleQuery) (cluster.Schedule, error) {
	req := CreateRequest{Template: q.Template, Resources: q.Resources, Metadata: q.Metadata, Timeout: time.Minute}
	if err := c.validate(&req); err != nil {
		return cluster.Schedule{}, err
	}
	template, build, err := c.templates.ResolveBuild(ctx, req.Template)
	if err != nil {
		return cluster.Schedule{}, err
	}
	msg, err := c.createMessage(types.ScopeOf(ctx).Project(), template, build, req)
	if err != nil {
		return cluster.Schedule{}, err
	}
	ask, err := schedulingRequest(template, build, msg, req.options.constraints)
	if err != nil {
		return cluster.Schedule{}, err
	}
	s := c.cluster.Nodes.Explain(ask, time.Now())
	s.Template, s.Resources = msg.GetTemplateName(), ask.Resources
	return s, nil
}
