// Package admission decides when and where a sandbox may start. It reserves quota and node capacity, and lets requests wait for both.
//
// A client's create, fork or resume passes a function that makes one attempt with a Ticket. A move that the server retries gets a Claim.
// Package waitqueue orders the waiting requests, and packages quota and cluster count the reservations.
//
// The package has no lock of its own, and sends no commands that change a sandbox.
package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// Controller admits requests. It is safe for concurrent use.
type Controller struct {
	cluster   *cluster.Cluster
	templates *templates.Manager
	volumes   *volumes.Manager
	// resumes counts the resumes in the queue.
	resumes atomic.Int64
}

// New returns a Controller.
func New(cl *cluster.Cluster, ts *templates.Manager, vols *volumes.Manager) *Controller {
	return &Controller{cluster: cl, templates: ts, volumes: vols}
}

// Attempt tries once to start a sandbox. After a refusal, it may be called again.
type Attempt func(*Ticket) (types.Sandbox, error)

// IsRefusal reports whether a request lacked capacity or quota, and has certainly started nothing.
func IsRefusal(err error) bool {
	return errors.Is(err, errdefs.ErrExhausted) && !errors.Is(err, errdefs.ErrOutcomeUnknown)
}

// LacksCapacity is IsRefusal without the refusals of quotas.
func LacksCapacity(err error) bool { return IsRefusal(err) && errdefs.CodeOf(err) == "" }

// Create describes a new sandbox.
type Create struct {
	Quota quota.Request
	// Needs is read again after the first attempt, which may narrow it.
	Needs    *scheduler.Request
	Template types.TemplateID
	Wait     Wait
	// OnQueue is called before the request enters the queue.
	OnQueue func()
}

// AdmitCreate calls attempt until it is not refused, or the wait is over.
func (c *Controller) AdmitCreate(ctx context.Context, r Create, attempt Attempt) (types.Sandbox, error) {
	if !c.QueuesFirst(r.Wait) || r.Wait.Default && (!c.hasQuota(r.Quota) || !c.hasSuitableNode(r.Needs)) {
		box, err := c.newTicket().run(attempt)
		if r.Wait.Limit == 0 || !LacksCapacity(err) || !c.hasSuitableNode(r.Needs) {
			return box, err
		}
	}
	r.OnQueue()
	return c.enqueue(ctx, &waiter{rank: waitqueue.Create, wait: r.Wait, quota: r.Quota, needs: *r.Needs, uses: string(r.Template)}, attempt)
}

// QueuesFirst reports whether a create or a fork may enter the queue before its first attempt. With the default wait, it does so only
// while resumes are waiting, because it would otherwise take the capacity that is freed for them.
func (c *Controller) QueuesFirst(w Wait) bool {
	return w.Limit > 0 && (!w.Default || c.resumes.Load() > 0)
}

func (c *Controller) hasQuota(r quota.Request) bool {
	now, _ := c.cluster.Quotas.Fits(r)
	return now
}

// hasSuitableNode reports whether a node would accept a request if it had fewer sandboxes.
func (c *Controller) hasSuitableNode(needs *scheduler.Request) bool {
	return slices.ContainsFunc(c.cluster.Nodes.Place(*needs, time.Now()).Verdicts, scheduler.Verdict.Suitable)
}

// Forks describes the forks of one call. They share a wait, which starts at Began.
type Forks struct {
	Source *types.Sandbox
	Quota  quota.Request
	// Needs returns what a fork needs from a node other than its source's.
	Needs func(context.Context) (scheduler.Request, error)
	Wait  Wait
	Began time.Time
	// Drained is set once a drain has ended the wait of a fork.
	Drained atomic.Bool
}

// Remaining returns how long the forks may still wait.
func (f *Forks) Remaining() time.Duration { return max(f.Wait.Limit-time.Since(f.Began), 0) }

// AdmitFork is AdmitCreate for one fork, which prefers the node of its source. A drain of that node ends the wait, because the drain cannot
// finish while the node has the forks' checkpoint.
func (c *Controller) AdmitFork(ctx context.Context, f *Forks, attempt Attempt) (types.Sandbox, error) {
	if f.Remaining() == 0 || !c.QueuesFirst(f.Wait) || f.Wait.Default && !c.hasQuota(f.Quota) {
		if box, err := c.newTicket().run(attempt); f.Remaining() == 0 || !LacksCapacity(err) {
			return box, err
		}
	}
	home := f.Source.NodeID
	needs, err := f.Needs(ctx)
	if err != nil || len(f.Source.Volumes) > 0 {
		needs.Resources, needs.Only = f.Source.Resources, home
	}
	return c.enqueue(ctx, &waiter{
		rank: waitqueue.Create, wait: Wait{Limit: f.Remaining(), Default: f.Wait.Default}, quota: f.Quota, needs: needs,
		prefer: func() types.NodeID {
			if needs.Only == "" && c.cluster.Nodes.CheckSchedulable(home) != nil {
				return ""
			}
			return home
		},
		obsolete: func() bool {
			if c.cluster.Nodes.IsDraining(home) {
				f.Drained.Store(true)
			}
			return f.Drained.Load()
		},
	}, attempt)
}

// Resume describes an operation that starts a guest for an existing sandbox.
type Resume struct {
	Sandbox *types.Sandbox
	// Size overrides the sandbox's, except for zero fields.
	Size types.Resources
	// Moves means that the operation can move the sandbox to the node of its ticket.
	Moves bool
}

// AdmitResume calls attempt. If that is refused and the sandbox may wait, it calls attempt again with capacity, ahead of waiting creates.
func (c *Controller) AdmitResume(ctx context.Context, r Resume, attempt Attempt) (types.Sandbox, error) {
	box, err := c.newTicket().run(attempt)
	wait := c.resumeWait(ctx, r.Sandbox, err)
	if wait.Limit <= 0 {
		return box, err
	}
	id, from, needs := r.Sandbox.ID, r.Sandbox.NodeID, c.ResumeNeeds(ctx, r)
	c.resumes.Add(1)
	defer c.resumes.Add(-1)
	return c.enqueue(ctx, &waiter{
		rank: waitqueue.Resume, wait: wait, quota: quotaOf(r.Sandbox, needs.Resources), needs: needs, uses: string(id), holds: needs.Only,
		prefer: func() types.NodeID {
			if now, _ := c.cluster.Index.Get(id); now.NodeID != from { // a drain has moved it, with its volumes
				return now.NodeID
			}
			return cmp.Or(needs.Only, from)
		},
		obsolete: func() bool {
			now, _ := c.cluster.Index.Get(id)
			return now.State == types.StateRunning || now.Gone()
		},
	}, attempt)
}

// resumeWait returns how long a sandbox may wait after its start has failed with err. It leaves half of ctx's time for the start.
func (c *Controller) resumeWait(ctx context.Context, box *types.Sandbox, err error) Wait {
	if !IsRefusal(err) || box.State == types.StateRunning || c.volumes.CheckResume(box) != nil {
		return Wait{}
	}
	wait := c.WaitOfSandbox(box)
	// Requests that wait for the project's quota would leave none of it to a resume that does not wait.
	if wait.Default && !LacksCapacity(err) && c.cluster.Queue.Summary(types.ScopeOf(types.InProject(ctx, box.Project))).ForQuota == 0 {
		return Wait{}
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait.Limit = min(wait.Limit, time.Until(deadline)/2)
	}
	return wait
}

// defaultWait leaves half of the SDKs' request timeout for the start.
const defaultWait = 30 * time.Second

// Wait is how long a request may wait. The zero value allows one attempt.
type Wait struct {
	Limit time.Duration
	// Default means that neither the request nor its project has a create-wait. A full quota then refuses a create or a fork
	// immediately, as on E2B.
	Default bool
}

// WaitOf returns the create-wait of a sandbox's metadata, or else of its project. Errors: ErrInvalid.
func (c *Controller) WaitOf(p types.Project, metadata map[string]string) (Wait, error) {
	text := cmp.Or(metadata[types.KeyCreateWait], c.cluster.Defaults.Of(p).CreateWait)
	if text == "" {
		return Wait{Limit: defaultWait, Default: true}, nil
	}
	limit, err := types.ParseCreateWait(text)
	if err != nil {
		return Wait{}, fmt.Errorf("metadata %s: %w", types.KeyCreateWait, err)
	}
	return Wait{Limit: limit}, nil
}

// WaitOfSandbox returns how long the resumes and forks of a sandbox may wait.
func (c *Controller) WaitOfSandbox(box *types.Sandbox) Wait {
	if box.Metadata[types.KeySeat] != "" { // a workshop shows the refusal to its participant
		return Wait{}
	}
	wait, _ := c.WaitOf(box.Project, box.Metadata) // the create has validated it
	return wait
}
