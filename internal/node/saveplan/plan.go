// Package saveplan orders the saves of a node that has limited time and disk space, so that every sandbox's files come before any sandbox's
// memory.
//
// The first pass saves each sandbox's files and leaves it frozen. The second pass replaces those saves with ones that include the memory,
// smallest first. If the disk lacks room for both, the first pass saves the sandbox only once. Each save reserves its space before it starts.
//
// The package saves nothing itself. The goroutine of Plan.Run owns all state, and each Job is used by one other goroutine.
package saveplan

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// The causes for which a sandbox's memory is not saved.
var (
	ErrNoSpace = errors.New("its node had too little disk space for its memory")
	ErrNoTime  = errors.New("its node had too little time to save its memory")
)

const (
	// gatherTime is how long the first save waits for the other jobs to line up.
	gatherTime = 100 * time.Millisecond
	// A job that has taken one in stragglerShare parts of the time no longer delays others.
	stragglerShare = 5
	// MinSlots saves always run concurrently. More do if the disk can finish them all in one of windowShare parts of the time. Otherwise
	// they would advance together, and miss the deadline together.
	MinSlots    = 4
	windowShare = 20
)

// Limits are the resources of a Plan.
type Limits struct {
	// Slots is the maximum number of concurrent saves.
	Slots int
	// MemoryBy is when the saves of memory must end.
	MemoryBy time.Time
	// Free returns the free disk space in bytes.
	Free func() int64
}

// Grant permits one save.
type Grant struct {
	// Stage means that the job saves its files now, and calls AwaitMemory afterwards. Otherwise this is its last save.
	Stage bool
	// NoMemory is why that save must omit the memory, or nil.
	NoMemory error
	// Reserved is the disk space of all saves in flight, in bytes.
	Reserved int64
}

type phase int

const (
	absent phase = iota // the job waits for its sandbox
	awaitsFiles
	savesFiles
	awaitsMemory
	savesMemory
	done
)

// Job is one sandbox's part in a Plan.
type Job struct {
	plan  *Plan
	grant chan Grant

	size     Size
	phase    phase
	since    time.Time
	reserved int64
}

// Plan schedules the saves of one shutdown.
type Plan struct {
	limits    Limits
	startedAt time.Time
	// jobs are sorted by their files, and byMemory by their total.
	jobs, byMemory []*Job
	// events has room for all that the jobs can send.
	events chan event
	// written are the bytes of the saves that have ended since the current pass began.
	written   int64
	passBegan time.Time
	// secondPass is set by the first save of the second pass. The first pass may only have cloned files, so its speed does not count.
	secondPass bool
}

type event struct {
	job   *Job
	phase phase
}

// New returns a plan, and its job for each size.
func New(sizes []Size, limits Limits) (*Plan, []*Job) {
	p := &Plan{limits: limits, startedAt: time.Now(), passBegan: time.Now(), events: make(chan event, 3*len(sizes))}
	jobs := make([]*Job, len(sizes))
	for i, size := range sizes {
		jobs[i] = &Job{plan: p, size: size, grant: make(chan Grant, 2)}
	}
	p.byMemory = slices.SortedFunc(slices.Values(jobs), func(a, b *Job) int { return cmp.Compare(a.size.total(), b.size.total()) })
	p.jobs = slices.SortedStableFunc(slices.Values(p.byMemory), func(a, b *Job) int { return cmp.Compare(a.size.Files, b.size.Files) })
	return p, jobs
}

// AwaitFiles waits for the job's turn in the first pass.
func (j *Job) AwaitFiles(ctx context.Context) (Grant, error) { return j.await(ctx, awaitsFiles) }

// AwaitMemory ends the save of the files, and waits for the job's turn in the second pass. Errors: ErrNoSpace, ErrNoTime, the cause of ctx.
func (j *Job) AwaitMemory(ctx context.Context) (Grant, error) {
	g, err := j.await(ctx, awaitsMemory)
	return g, cmp.Or(err, g.NoMemory)
}

// Done releases what the job has reserved. Each job must call it once.
func (j *Job) Done() { j.plan.events <- event{j, done} }

func (j *Job) await(ctx context.Context, next phase) (Grant, error) {
	j.plan.events <- event{j, next}
	select {
	case g := <-j.grant:
		return g, context.Cause(ctx)
	case <-ctx.Done():
		return Grant{}, context.Cause(ctx)
	}
}

// Run grants saves until all jobs are done.
func (p *Plan) Run() {
	tick := time.NewTicker(gatherTime)
	defer tick.Stop()
	for left := len(p.jobs); left > 0; {
		select {
		case e := <-p.events:
			p.written += e.job.reserved
			if e.job.phase, e.job.reserved = e.phase, 0; e.phase == done {
				left--
			}
		case <-tick.C:
		}
		if len(p.events) == 0 {
			p.dispatch(time.Now())
		}
	}
}
