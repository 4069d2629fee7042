package saveplan

import "time"

// round is the state of a plan while it grants saves.
type round struct {
	*Plan

	now   time.Time
	count [done + 1]int
	// free excludes reserved, the space of the saves in flight.
	free, reserved int64
	// slotsTaken counts the first pass's saves, without stragglers.
	slotsTaken int
	// inFlight are the bytes of the saves that take a slot, in either pass.
	inFlight int64
	// unsaved are the files of the jobs whose first save has not started.
	unsaved backlog
	// largest is the largest save that may follow.
	largest int64
}

func (p *Plan) dispatch(now time.Time) {
	r, patience := round{Plan: p, now: now}, p.limits.MemoryBy.Sub(p.startedAt)/stragglerShare
	for _, j := range p.jobs {
		r.count[j.phase]++
		r.reserved += j.reserved
		if j.phase == savesFiles && now.Sub(j.since) < patience {
			r.slotsTaken++
			r.inFlight += j.reserved
		}
		if j.phase == savesMemory {
			r.inFlight += j.reserved
		}
		if j.phase < savesFiles {
			r.unsaved.add(j.size)
		}
		if j.phase < savesMemory {
			r.largest = max(r.largest, j.size.total())
		}
	}
	elapsed := now.Sub(p.startedAt)
	if r.count[absent] > 0 && elapsed < gatherTime {
		return
	}
	r.free = p.limits.Free() - margin - r.reserved
	r.grantFiles()
	if r.count[awaitsFiles]+r.slotsTaken == 0 && (r.count[absent] == 0 || elapsed >= patience) {
		r.grantMemory()
	}
}

func (r *round) start(j *Job, next phase, bytes int64, g Grant) {
	r.count[j.phase]--
	r.count[next]++
	j.phase, j.since, j.reserved = next, r.now, bytes
	r.free, r.reserved, r.inFlight = r.free-bytes, r.reserved+bytes, r.inFlight+bytes
	g.Reserved = r.reserved
	j.grant <- g
}

// hasSlot reports whether a save of the given size may join those that have taken slots.
func (r *round) hasSlot(taken int, bytes int64) bool {
	if taken >= r.limits.Slots || taken < MinSlots {
		return taken < r.limits.Slots
	}
	window, elapsed := r.limits.MemoryBy.Sub(r.startedAt)/windowShare, max(r.now.Sub(r.passBegan), gatherTime)
	return float64(r.inFlight+bytes) <= float64(r.written)/elapsed.Seconds()*window.Seconds()
}

// grantFiles starts saves of the first pass. The memory's saves never take their slots.
func (r *round) grantFiles() {
	for _, j := range r.jobs {
		if j.phase != awaitsFiles || !r.hasSlot(r.slotsTaken, j.size.files()) {
			continue
		}
		switch s := j.size; {
		case s.Memory == 0 && s.files() <= r.free:
			r.start(j, savesFiles, s.files(), Grant{})
		case r.mayStage(s):
			r.start(j, savesFiles, s.files(), Grant{Stage: true})
		case r.memoryFits(s) && r.now.Add(2*duration(r.unsaved.count, r.unsaved.bytes+s.Memory, r.limits.Slots)).Before(r.limits.MemoryBy):
			r.start(j, savesFiles, s.total(), Grant{})
		case r.memoryFits(s):
			r.start(j, savesFiles, s.files(), Grant{NoMemory: ErrNoTime})
		case r.slotsTaken > 0:
			return // a finished save frees its guest's disk
		default: // the files are worth an attempt even if they seem too large
			r.start(j, savesFiles, s.files(), Grant{NoMemory: ErrNoSpace})
		}
		r.slotsTaken++
	}
}

// mayStage reports whether a sandbox's files can be on the disk twice without keeping other saves from it.
func (r *round) mayStage(s Size) bool {
	const negligible = 64
	left := r.free - s.files()
	return left >= r.unsaved.room() && (left >= r.largest || s.Files <= r.free/negligible)
}

// memoryFits reports whether a save with memory fits, and leaves room for the files of the others.
func (r *round) memoryFits(s Size) bool {
	return s.total() <= r.free && s.Memory+r.unsaved.room() <= r.free
}

// grantMemory starts saves of the second pass.
func (r *round) grantMemory() {
	if !r.secondPass && r.count[awaitsMemory] > 0 {
		r.secondPass, r.written, r.passBegan = true, 0, r.now
	}
	var largest *Job
	blocked := false
	for _, j := range r.byMemory {
		switch {
		case j.phase != awaitsMemory:
		case !r.now.Before(r.limits.MemoryBy):
			r.start(j, savesMemory, 0, Grant{NoMemory: ErrNoTime})
		case !blocked && r.hasSlot(r.count[savesMemory], j.size.total()) && r.memoryFits(j.size):
			r.start(j, savesMemory, j.size.total(), Grant{})
		default:
			blocked, largest = true, j
		}
	}
	if blocked && r.count[savesMemory] == 0 { // the disk of its guest may make room for the smallest
		r.start(largest, savesMemory, 0, Grant{NoMemory: ErrNoSpace})
	}
}
