package shortage

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

// sample is the use of one resource, by sandbox and by project.
type sample struct {
	sandboxes []pressure.Usage
	projects  map[types.Project]pressure.ProjectUsage
}

func (s *sample) add(p types.Project, more pressure.ProjectUsage) {
	u := s.projects[p]
	s.projects[p] = pressure.ProjectUsage{Bytes: u.Bytes + more.Bytes, Written: u.Written + more.Written, Unmeasured: u.Unmeasured + more.Unmeasured}
}

// measure samples the guests, the checkpoints and the disks of VMs.
func (m *Monitor) measure() (disk, memory sample) {
	disk.projects, memory.projects = map[types.Project]pressure.ProjectUsage{}, map[types.Project]pressure.ProjectUsage{}
	before, evictable := m.footprints, int64(0)
	m.footprints = map[types.SandboxID]engine.Footprint{}
	for r := range m.cfg.Sandboxes.Records() {
		if r.State.Ended() {
			continue
		}
		f, guest, err := m.cfg.Sandboxes.Measure(r.ID) // zero without a guest
		if r.Warm || r.State == types.StatePaused {
			evictable += f.MemoryBytes
		}
		if r.Warm {
			continue
		}
		u := pressure.Usage{ID: r.ID, Project: r.Project, Guest: pressure.NoGuest, Bytes: f.MemoryBytes}
		if err == nil && (r.State == types.StateRunning || r.BuildID != "") {
			m.footprints[r.ID], u.Guest = f, guest
		}
		memory.sandboxes = append(memory.sandboxes, u)
		u.Bytes, u.Written = f.DiskBytes, f.WrittenBytes
		disk.sandboxes = append(disk.sandboxes, u)
		memory.add(r.Project, pressure.ProjectUsage{Bytes: f.MemoryBytes})
		disk.add(r.Project, diskUsage(&r, f, before))
	}
	m.cfg.Memory.SetEvictable(evictable)
	for _, saved := range m.cfg.Checkpoints.List() {
		if saved.Project != "" {
			disk.add(types.ParseProject(saved.Project), pressure.ProjectUsage{Bytes: saved.Bytes})
		}
	}
	if m.cfg.VMs != nil {
		for _, u := range m.cfg.VMs.DiskUsage() {
			disk.sandboxes = append(disk.sandboxes, u)
			disk.add(u.Project, pressure.ProjectUsage{Bytes: u.Bytes})
		}
	}
	return disk, memory
}

// diskUsage compares a guest's footprint with the previous sample.
func diskUsage(r *journal.Record, f engine.Footprint, before map[types.SandboxID]engine.Footprint) pressure.ProjectUsage {
	u := pressure.ProjectUsage{Bytes: f.DiskBytes}
	was, ok := before[r.ID]
	if ok {
		u.Written = max(0, f.WrittenBytes-was.WrittenBytes)
	}
	if len(r.Volumes) > 0 {
		u.Unmeasured = max(0, u.Written-max(0, f.DiskBytes-was.DiskBytes))
	}
	return u
}
