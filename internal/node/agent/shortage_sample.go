package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// consumers is a sample of one resource, by sandbox and by project.
type consumers struct {
	sandboxes []pressure.Usage
	projects  map[types.Project]pressure.Holding
}

func (c *consumers) add(p types.Project, more pressure.Holding) {
	h := c.projects[p]
	c.projects[p] = pressure.Holding{Bytes: h.Bytes + more.Bytes, Written: h.Written + more.Written, Unmeasured: h.Unmeasured + more.Unmeasured}
}

// measure samples the guests, the checkpoints and the disks of VMs.
func (s *shortage) measure() (disk, memory consumers) {
	disk.projects, memory.projects = map[types.Project]pressure.Holding{}, map[types.Project]pressure.Holding{}
	before, evictable := s.footprints, int64(0)
	s.footprints = map[types.SandboxID]engine.Footprint{}
	for _, in := range s.instances() {
		r := in.record()
		if r.State.Ended() {
			continue
		}
		f, err := s.freezer.Footprint(in.id) // zero without a guest
		if r.Warm || r.State == types.StatePaused {
			evictable += f.MemoryBytes
		}
		if r.Warm {
			continue
		}
		u := pressure.Usage{ID: in.id, Project: r.Project, Guest: pressure.NoGuest, Bytes: f.MemoryBytes}
		if err == nil && (r.State == types.StateRunning || r.BuildID != "") {
			s.footprints[in.id], u.Guest = f, in.currentIncarnation()
		}
		memory.sandboxes = append(memory.sandboxes, u)
		u.Bytes, u.Written = f.DiskBytes, f.WrittenBytes
		disk.sandboxes = append(disk.sandboxes, u)
		memory.add(r.Project, pressure.Holding{Bytes: f.MemoryBytes})
		disk.add(r.Project, diskHolding(&r, f, before))
	}
	s.evictable.Store(evictable)
	for _, m := range s.saves.List() {
		if m.Project != "" {
			disk.add(types.ParseProject(m.Project), pressure.Holding{Bytes: m.Bytes})
		}
	}
	if s.evacuator.vms != nil {
		for _, u := range s.evacuator.vms.DiskUsage() {
			disk.sandboxes = append(disk.sandboxes, u)
			disk.add(u.Project, pressure.Holding{Bytes: u.Bytes})
		}
	}
	return disk, memory
}

// diskHolding compares a guest's footprint with the previous sample.
func diskHolding(r *journal.Record, f engine.Footprint, before map[types.SandboxID]engine.Footprint) pressure.Holding {
	h := pressure.Holding{Bytes: f.DiskBytes}
	was, ok := before[r.ID]
	if ok {
		h.Written = max(0, f.WrittenBytes-was.WrittenBytes)
	}
	if len(r.Volumes) > 0 {
		h.Unmeasured = max(0, h.Written-max(0, f.DiskBytes-was.DiskBytes))
	}
	return h
}

// countVolumeOwners tells the ledger about the projects that may have nothing but volumes on the node.
func (s *shortage) countVolumeOwners(ctx context.Context) {
	list, _ := s.ListVolumes(ctx, &agentv1.ListVolumesRequest{}) // otherwise they count from their next request
	owners := map[types.Project]pressure.Holding{}
	for _, v := range list.GetVolumes() {
		owners[projectNamed(v.GetProject())] = pressure.Holding{}
	}
	s.diskLedger.Observe(owners)
}
