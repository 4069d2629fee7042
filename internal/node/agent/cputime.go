package agent

import (
	"context"
	"fmt"
	"hash/fnv"

	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

// assignCPU describes a guest to the CPU scheduler. A warm sandbox counts against the node's own account.
func (gs *guests) assignCPU(r *journal.Record) {
	t := engine.Tenant{MilliCPU: r.Resources.MilliCPU, TakesTurns: r.Engine.UsesSentry()}
	if !r.Warm {
		t.Project = r.Project.String()
	}
	gs.cpu.Assign(r.ID, t)
}

// recordCPU records a guest's CPU time for its project. Builds and warm sandboxes are not accounted.
func (gs *guests) recordCPU(r *journal.Record, st *engine.Stats, over bool) {
	if r.Warm || r.BuildID != "" {
		return
	}
	gs.used.Record(cputime.Reading{GuestRun: types.GuestRun{Sandbox: r.ID, Guest: gs.guestNumber(st.Guest)}, Project: r.Project, Used: st.CPUTime, Over: over}, now())
}

// guestNumber distinguishes a guest from the sandbox's guests on other hosts or before a reboot, which have their own counters.
func (gs *guests) guestNumber(group uint64) uint64 {
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%s %s %d", gs.node, gs.clock.boot, group) // a hash never fails
	return h.Sum64()
}

// recordFinalCPU records the CPU time of a guest that is about to stop. If the guest is already gone, its last sample is used.
func (gs *guests) recordFinalCPU(ctx context.Context, in *instance) {
	r := in.record()
	if last, err := gs.measure(ctx, in, final); err == nil {
		gs.recordCPU(&r, &last.Stats, true)
	}
}

func usesToWire(all []cputime.Reading) []*nodev1.GuestUse {
	out := make([]*nodev1.GuestUse, 0, len(all))
	for _, u := range all {
		out = append(out, &nodev1.GuestUse{SandboxId: string(u.Sandbox), Project: string(u.Project), Guest: u.Guest, CpuMicroseconds: u.Used.Microseconds(), Over: u.Over})
	}
	return out
}
