package migration

import (
	"time"
)

// replicaGrace is how long a replica without a record is retained, because the record may be about to be written.
const replicaGrace = time.Minute

// deletions plans the deletion of replicas and bucket objects that are not needed. During a restore it spares the replicas from before
// this process: their sandboxes may have been paused after the backup, on a node that is lost.
func (p *copyPlan) deletions() {
	for _, id := range p.stored {
		_, used := p.current[id]
		if _, writing := p.writing[bucketLock(id)]; used || writing || p.restoring || p.isBucketSeed(id) {
			continue
		}
		if to := p.best(func(*nodeView) bool { return true }); to != nil {
			p.add(Job{kind: jobDeleteStored, Node: to.id, checkpoint: id})
		}
	}
	for i := range p.nodes {
		n := &p.nodes[i]
		for id, since := range n.replicas {
			if p.isObsolete(n, id, since) {
				p.add(Job{kind: jobDeleteReplica, Node: n.id, checkpoint: id})
			}
		}
	}
}

// isObsolete reports whether a node should delete a replica now.
func (p *copyPlan) isObsolete(n *nodeView, checkpoint string, since time.Time) bool {
	_, used := p.current[checkpoint]
	return !used && n.ready && (p.now.Sub(since) >= replicaGrace || p.isSuperseded(n, checkpoint)) && (!p.restoring || since.After(n.firstSeen)) && !p.isNodeSeed(n, checkpoint)
}
