package migration

import (
	"maps"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/fair"
)

// spareSlots are for lanes without a running job, so that slow copies delay no other project and no other kind of job.
const spareSlots = 4

// lane holds the jobs of one kind and one project. Cleanups belong to no project.
type lane struct {
	project string
	kind    jobKind
	point   bool
	// urgent jobs save sandboxes from a node that is lost or leaving.
	urgent bool
}

func (p *copyPlan) laneOf(j *Job) lane {
	l := lane{kind: j.kind}
	switch j.kind {
	case jobRecover, jobFinish, jobRevert, jobPromotePoint:
		l.project, l.urgent = j.replica.Project, true
	case jobSavePoint:
		l.project = j.replica.Project
	case jobReplicate:
		home := p.node(j.box.NodeID)
		l.project, l.point = j.box.Project.String(), j.box.RecoveryPoint.Exists()
		l.urgent = home != nil && home.leaving && !l.point
	case jobPrefetch:
		l.project = j.project
	case jobDeletePoint, jobDeleteRecord, jobSyncImages, jobEvict, jobDeleteReplica, jobDeleteStored:
	}
	return l
}

// payer returns the project for which a node admits a replica. An urgent one has none, so that it may use the node's reserve.
func (j *Job) payer() string {
	if j.lane.urgent {
		return ""
	}
	return j.lane.project
}

// isFull reports whether the plan has enough copies like that of a sandbox.
func (p *copyPlan) isFull(box *types.Sandbox) bool {
	return p.queued[p.laneOf(&Job{kind: jobReplicate, box: *box})] >= max(1, p.limit)
}

// laneUse is a lane's use of the slots. turn is higher for a lane that was served more recently.
type laneUse struct{ running, turn int }

// share gives the free slots to the planned jobs, and returns those in their order. Urgent jobs come first. Then each slot goes to the
// lane with the fewest running jobs, of the project with the fewest, and among equals to the one that has waited longest.
func (p *copyPlan) share() (jobs []Job) {
	lanes, projects := map[lane]laneUse{}, map[string]int{}
	maps.Copy(lanes, p.lanes)
	for l, use := range lanes {
		projects[l.project] += use.running
	}
	chosen := map[*Job]bool{}
	for free := p.limit; free > -spareSlots; free-- {
		i := fair.Next(p.jobs, func(j *Job) (fair.Load, bool) {
			use := lanes[j.lane]
			load := fair.Load{Urgent: j.lane.urgent, Running: use.running, GroupRunning: projects[j.lane.project], Turn: use.turn}
			return load, !chosen[j] && (free > 0 || use.running == 0)
		})
		if i < 0 {
			break
		}
		l := p.jobs[i].lane
		chosen[&p.jobs[i]], lanes[l] = true, laneUse{running: lanes[l].running + 1, turn: lanes[l].turn}
		projects[l.project]++
	}
	for i := range p.jobs {
		if chosen[&p.jobs[i]] {
			jobs = append(jobs, p.jobs[i])
		}
	}
	return jobs
}

// occupy counts the start or the end of a lane's job. It forgets the lanes that have long been idle, which come first anyway. It requires mu.
func (p *Replication) occupy(l lane, by int) {
	const rememberedTurns = 1000
	p.turns++
	p.lanes[l] = laneUse{running: p.lanes[l].running + by, turn: p.turns}
	maps.DeleteFunc(p.lanes, func(_ lane, use laneUse) bool { return use.running <= 0 && use.turn < p.turns-rememberedTurns })
}
