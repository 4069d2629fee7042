package chaos

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/test/harness"
)

// step is the start or the end of a fault.
type step struct {
	at    time.Duration
	begin bool
	fault Fault
}

// steps returns the starts and ends of the faults, sorted by time.
func steps(faults []Fault) []step {
	out := make([]step, 0, 2*len(faults))
	for _, f := range faults {
		out = append(out, step{f.At, true, f}, step{f.At + f.For, false, f})
	}
	slices.SortStableFunc(out, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	return out
}

// machine returns the host with the given name, or nil.
func (r *Run) machine(name string) *harness.Machine {
	for _, m := range r.hosts {
		if m.Name == name {
			return m
		}
	}
	return nil
}

// take starts or ends a fault. If the target's daemon is starting, it waits for that first.
func (r *Run) take(ctx context.Context, s step) error {
	m, peer := r.machine(s.fault.Target), r.machine(s.fault.Peer)
	if started := r.starting[s.fault.Target]; started != nil && !s.fault.Kind.planned() {
		<-started
	}
	switch s.fault.Kind {
	case Kill, Power, Reboot:
		return r.stop(ctx, s, m)
	case Replace:
		return r.replace(ctx, s, m)
	case Halt:
		return syscall.Kill(m.PID(), pick(s.begin, syscall.SIGSTOP, syscall.SIGCONT))
	case Freeze:
		pick(s.begin, m.Stop, m.Cont)()
	case Isolate:
		pick(s.begin, r.cluster.Lab.Isolate, r.cluster.Lab.Rejoin)(m)
	case Cut:
		pick(s.begin, r.cluster.Lab.Partition, r.cluster.Lab.Mend)(m, peer)
	case Deaf:
		pick(s.begin, r.cluster.Lab.PartitionOneWay, r.cluster.Lab.Mend)(peer, m)
	case Fill:
		return pick(s.begin, m.Fill, m.Free)()
	case Drain:
		r.calls.Go(func() { r.drain(ctx, s) })
	case StepDown:
		if s.begin {
			r.calls.Go(func() { r.stepDown(ctx, s.fault) })
		}
	case Clock:
		return r.setClock(m, pick(s.begin, s.fault.Step, 0))
	}
	return nil
}

func pick[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

// stop kills a daemon or its whole host. At the end of the fault, it restarts the daemon.
func (r *Run) stop(ctx context.Context, s step, m *harness.Machine) error {
	switch {
	case !s.begin:
		started := make(chan struct{})
		r.starting[m.Name] = started
		r.calls.Go(func() { // the daemon may block on a frozen server
			defer close(started)
			m.Again()
		})
	case s.fault.Kind == Kill:
		m.Signal(syscall.SIGKILL)
	default:
		if s.fault.Kind == Reboot {
			r.evacuate(ctx, m)
		}
		m.Kill()
		records, err := readJournal(ctx, m, r.scratch)
		if err != nil {
			return err
		}
		r.ledger.Excuse(ran(records)...)
		r.ledger.Revert(records)
	}
	return nil
}

// evacuate gives a node a few seconds to save its sandboxes. What it has not saved by then is lost as in a power failure.
func (r *Run) evacuate(ctx context.Context, m *harness.Machine) {
	const deadline = 2 * time.Second
	ctx, cancel := context.WithTimeout(ctx, deadline+time.Second)
	defer cancel()
	_, err := m.Client().EvacuateNode(ctx, r.ids[m.Name], client.EvacuateNodeRequest{DeadlineSeconds: int64(deadline / time.Second)})
	r.note(event{What: "evacuation", Err: text(err)})
}

// ran returns the sandboxes that a power failure destroys, because no checkpoint has their state. An incoming sandbox that has not run on
// this node yet survives on its source.
func ran(records []journal.Record) []string {
	var out []string
	for i := range records {
		r := &records[i]
		switch r.State { //nolint:exhaustive // in other states, it is saved or has ended
		case types.StateCreating, types.StateRunning, types.StatePausing, types.StateResuming, types.StateStopping:
			out = append(out, string(r.ID))
		case types.StateMigrating:
			if r.Checkpoint == "" && !r.Received {
				out = append(out, string(r.ID))
			}
		default:
		}
	}
	return out
}

// drain starts to drain a node, or uncordons it. Errors are only recorded, because the server may be unavailable.
func (r *Run) drain(ctx context.Context, s step) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var err error
	if s.begin {
		_, err = r.user.api.DrainNode(ctx, s.fault.Target, client.DrainNodeRequest{Reason: "chaos"})
	} else {
		if n, err := r.user.api.GetNode(ctx, s.fault.Target); err == nil && n.Drain != nil {
			r.note(event{What: "drained", Drain: n.Drain})
		}
		err = r.uncordon(ctx, s.fault.Target)
	}
	if err != nil {
		r.note(event{What: "drain", Fault: &s.fault, Err: err.Error()})
	}
}

func (r *Run) uncordon(ctx context.Context, node string) error {
	no := false
	_, err := r.user.api.UpdateNode(ctx, node, client.UpdateNodeRequest{Cordoned: &no})
	return err
}

// setClock sets the clock offset of a host's daemon. The offset also applies after a restart.
func (r *Run) setClock(m *harness.Machine, by time.Duration) error {
	r.mu.Lock()
	r.skews[m.Name] = by
	r.mu.Unlock()
	if !m.Running() {
		return nil
	}
	return skew(m.PID(), by)
}

// started applies the host's clock offset to a daemon that has just started.
func (r *Run) started(m *harness.Machine, pid int) {
	r.mu.Lock()
	by := r.skews[m.Name]
	if slices.Contains(r.cluster.Servers, m) {
		r.serverSince = time.Now()
	}
	r.mu.Unlock()
	if by == 0 {
		return
	}
	if err := skew(pid, by); err != nil {
		r.tb.Errorf("%s: %v", m.Name, err)
	}
}

// heal removes the partitions and cordons that a failed step may have left.
func (r *Run) heal(ctx context.Context) {
	r.cluster.Lab.Heal()
	nodes, err := r.user.api.ListNodes(ctx)
	if err != nil {
		return // settle retries
	}
	for i := range nodes {
		if n := &nodes[i]; n.Cordoned || strings.HasPrefix(n.State, "drain") {
			if err := r.uncordon(ctx, n.Name); err != nil {
				r.note(event{What: "uncordon", Err: err.Error()})
			}
		}
	}
}
