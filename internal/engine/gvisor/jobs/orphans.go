package jobs

import (
	"math"
	"slices"

	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/seccheck"
	points "gvisor.dev/gvisor/pkg/sentry/seccheck/points/points_go_proto"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// withoutOrphanCount disables gVisor's own detection of orphans for a new group. It relies on a count that is wrong once a parent has exited
// or changed its group, and then hangs up the wrong jobs. If hasPID is set, the first argument names the process.
func withoutOrphanCount(hasPID bool) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			result, control, err := call(t, n, args)
			p := t.ThreadGroup()
			if id := kernel.ThreadID(args[0].Int()); hasPID && id != 0 {
				p = t.PIDNamespace().ThreadGroupWithID(id)
			}
			if err == nil && p != nil {
				group, mu := p.ProcessGroup(), private.TasksMu.Locker(p.TaskSet())
				mu.Lock()
				*private.GroupAncestors.Of(group) = math.MaxInt32
				mu.Unlock()
			}
			return result, control, err
		}
	}
}

// exits receives the trace point at which a thread starts to exit. The thread still has its children and its terminal.
type exits struct{ seccheck.SinkDefaults }

func (exits) Name() string { return "jobs" }

func (exits) TaskExit(ctx context.Context, _ seccheck.FieldSet, _ *points.TaskExit) error {
	t := kernel.TaskFromContext(ctx)
	p := t.ThreadGroup()
	if !exiting(p) {
		return nil
	}
	if tty := p.TTY(); tty != nil && tty.ThreadGroup() == p {
		_ = p.ReleaseControllingTTY(t, tty) // another thread may have been first
	}
	for group := range dependents(t) {
		if slices.ContainsFunc(members(group), stopped) && orphaned(group) {
			hangUp(group.SendSignal)
		}
	}
	return nil
}

// dependents returns the groups that the exit of t can orphan.
func dependents(t *kernel.Task) map[*kernel.ProcessGroup]bool {
	p, groups := t.ThreadGroup(), map[*kernel.ProcessGroup]bool{}
	if t == p.Leader() && controls(parentOf(p), p.ProcessGroup()) {
		groups[p.ProcessGroup()] = true
	}
	for child := range t.Children() {
		if group := child.ThreadGroup().ProcessGroup(); controls(p, group) {
			groups[group] = true
		}
	}
	return groups
}

// orphaned reports whether no member has a parent that controls the group. A process that is exiting counts as gone.
func orphaned(group *kernel.ProcessGroup) bool {
	return !slices.ContainsFunc(members(group), func(p *kernel.ThreadGroup) bool { return !exiting(p) && controls(guardianOf(p), group) })
}

// controls reports whether parent is in another group of the same session, as a shell is.
func controls(parent *kernel.ThreadGroup, group *kernel.ProcessGroup) bool {
	return parent != nil && parent.ProcessGroup() != group && parent.Session() == group.Session()
}

func parentOf(p *kernel.ThreadGroup) *kernel.ThreadGroup {
	if parent := p.Leader().Parent(); parent != nil {
		return parent.ThreadGroup()
	}
	return nil
}

// guardianOf returns the parent of p, or the process that is about to adopt it.
func guardianOf(p *kernel.ThreadGroup) *kernel.ThreadGroup {
	g := parentOf(p)
	if g == nil || !exiting(g) {
		return g
	}
	for g != nil && (exiting(g) || !g.IsChildSubreaper() && !g.IsInitIn(g.PIDNamespace())) {
		g = parentOf(g)
	}
	return g
}

func members(group *kernel.ProcessGroup) []*kernel.ThreadGroup {
	return slices.DeleteFunc(group.Originator().TaskSet().Root.ThreadGroups(), func(p *kernel.ThreadGroup) bool { return p.ProcessGroup() != group })
}

func exiting(p *kernel.ThreadGroup) bool { return signalFlag(p, private.ProcessExiting) }

func stopped(p *kernel.ThreadGroup) bool { return signalFlag(p, private.ProcessStopped) && !exiting(p) }

// signalFlag reads a field that the signal mutex guards.
func signalFlag(p *kernel.ThreadGroup, flag private.Field[bool]) (set bool) {
	p.WithTaskSetRLock(func() {
		mu := private.SignalsMu.Locker(p.SignalHandlers())
		mu.Lock()
		defer mu.Unlock()
		set = *flag.Of(p)
	})
	return set
}
