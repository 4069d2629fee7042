package migration

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// A seed is the copy of a live sandbox's previous pause. No record refers to it, so it is not recovered automatically. It is retained so
// that the next replication sends only what has changed.

// seeds has the newest outdated checkpoint of each sandbox.
type seeds map[types.SandboxID]string

func (s seeds) add(checkpoint string) {
	id, generation := wire.ParsePauseID(checkpoint)
	if _, newest := wire.ParsePauseID(s[id]); s[id] == "" || generation > newest {
		s[id] = checkpoint
	}
}

// findSeeds returns the seeds on the nodes and in the bucket.
func (v *copyView) findSeeds(needed map[string]struct{}) (onNodes, inBucket seeds) {
	onNodes, inBucket = seeds{}, seeds{}
	for i := range v.nodes {
		for checkpoint := range v.nodes[i].replicas {
			if _, ok := needed[checkpoint]; !ok {
				onNodes.add(checkpoint)
			}
		}
	}
	for _, checkpoint := range v.stored {
		if _, ok := needed[checkpoint]; !ok {
			inBucket.add(checkpoint)
		}
	}
	return onNodes, inBucket
}

// isNodeSeed reports whether a node should retain an outdated replica.
func (p *copyPlan) isNodeSeed(n *nodeView, checkpoint string) bool {
	id, _ := wire.ParsePauseID(checkpoint)
	r := p.recordOf(id)
	_, replaced := n.replicas[r.Checkpoint]
	return p.nodeSeeds[id] == checkpoint && n.schedulable && !n.lowDisk && !replaced && len(r.Holders)+1 < p.limits.SnapshotReplicas && p.alive(id)
}

// isBucketSeed reports whether the bucket should retain an outdated checkpoint.
func (p *copyPlan) isBucketSeed(checkpoint string) bool {
	id, _ := wire.ParsePauseID(checkpoint)
	return p.bucketSeeds[id] == checkpoint && !p.recordOf(id).Bucket && p.alive(id)
}

// bucketLock returns the key under which bucket jobs exclude each other. The checkpoints of a sandbox share objects.
func bucketLock(checkpoint string) string {
	id, _ := wire.ParsePauseID(checkpoint)
	return string(id)
}

// holdersOf returns the nodes that have a replica or a seed of a sandbox.
func (p *Replication) holdersOf(id types.SandboxID) map[types.NodeID]bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	holders := map[types.NodeID]bool{}
	for node, replicas := range p.replicas {
		for checkpoint := range replicas {
			if of, _ := wire.ParsePauseID(checkpoint); of == id {
				holders[node] = true
			}
		}
	}
	return holders
}
