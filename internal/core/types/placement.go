package types

import (
	"slices"
	"time"
)

// Placement records which node owns a sandbox that was moved. It is authoritative: a copy of a lower generation on any other node is stale.
type Placement struct {
	ID         SandboxID `json:"id"`
	Node       NodeID    `json:"node"`
	Generation int64     `json:"generation"`
	// Stale are the nodes that may still have an old copy.
	Stale []NodeID `json:"stale,omitempty"`
	// Ended means that the sandbox no longer exists. The record remains only until no node has a copy.
	Ended bool      `json:"ended,omitempty"`
	At    time.Time `json:"at"`
}

// Supersedes reports whether a node's copy of the given generation is stale.
func (p *Placement) Supersedes(node NodeID, generation int64) bool {
	if node == p.Node {
		return p.Ended || generation < p.Generation
	}
	return generation <= p.Generation
}

// AddStale records that nodes may have a stale copy. It never adds the placement's own node.
func (p *Placement) AddStale(nodes ...NodeID) {
	stale := slices.Clone(p.Stale)
	for _, n := range nodes {
		if n != "" && n != p.Node && !slices.Contains(stale, n) {
			stale = append(stale, n)
		}
	}
	p.Stale = slices.DeleteFunc(stale, func(n NodeID) bool { return n == p.Node && !p.Ended })
}

// DropStale records that a node no longer has a copy.
func (p *Placement) DropStale(node NodeID) {
	p.Stale = slices.DeleteFunc(slices.Clone(p.Stale), func(n NodeID) bool { return n == node })
}

// Replica records that a paused sandbox can be recovered without its node. A compare-and-swap on the record decides between its node, which
// resumes the sandbox, and a server, which recovers it on another node.
type Replica struct {
	ID   SandboxID `json:"id"`
	Home NodeID    `json:"home"`
	// Generation is the sandbox's generation when it was paused on Home.
	Generation  int64      `json:"generation"`
	Checkpoint  string     `json:"checkpoint"`
	ImageDigest string     `json:"image_digest"`
	TemplateID  TemplateID `json:"template_id,omitempty"`
	// Holders are the nodes other than Home that have a copy of the checkpoint.
	Holders []NodeID `json:"holders,omitempty"`
	Bucket  bool     `json:"bucket,omitempty"`
	// MadeOn describes the host that created the checkpoint; nil if unknown.
	MadeOn *Compatibility `json:"made_on,omitempty"`
	// Engine is the sandbox's engine. Nodes without it cannot recover the sandbox.
	Engine Engine `json:"engine,omitempty"`
	// Project is the name of the sandbox's project. It is empty in the records of earlier versions.
	Project string `json:"project,omitempty"`
	// Where is the part of the sandbox's metadata that constrains its placement.
	Where map[string]string `json:"where,omitempty"`
	// Sandbox is set if Checkpoint is a recovery point, which the sandbox has run past. It has the sandbox's latest known settings.
	Sandbox *Sandbox `json:"sandbox,omitempty"`
	// MayRun means that Home was removed without proof that the guest of such a sandbox is dead.
	MayRun bool `json:"may_run,omitempty"`
	// Latest is set if a paused sandbox has changed since Checkpoint was saved. The copies may describe it as it was then.
	Latest *Sandbox `json:"latest,omitempty"`
	// Returning means that Home was chosen for the recovery and may not have received the sandbox yet.
	Returning bool      `json:"returning,omitempty"`
	At        time.Time `json:"at"`
	// Sealed means that the copy in the bucket is encrypted. Records before 0.5 do not say.
	Sealed bool `json:"sealed,omitempty"`
}

// Same reports whether o is the same version of the same record.
func (r *Replica) Same(o Replica) bool {
	return r.ID == o.ID && r.Home == o.Home && r.Generation == o.Generation && r.Checkpoint == o.Checkpoint && r.Returning == o.Returning
}

// BucketCheckpoint records a checkpoint that may be in the bucket: its upload started at At, and it has not been deleted.
type BucketCheckpoint struct {
	Checkpoint string    `json:"checkpoint"`
	At         time.Time `json:"at"`
}

// KillIntent records that a sandbox must be killed as soon as its node is reachable again.
type KillIntent struct {
	ID   SandboxID `json:"id"`
	Node NodeID    `json:"node"`
	At   time.Time `json:"at"`
}

// Pin records which node received an idempotent create request, and the result.
type Pin struct {
	// Key is a digest of the caller's idempotency key, and Request is a digest of the request.
	Key     string `json:"key"`
	Request string `json:"request"`
	Node    NodeID `json:"node"`
	// Answer is the result of the request; empty while it is unknown.
	Answer string `json:"answer,omitempty"`
}

// NodeDrain holds the options and the progress of a drain.
type NodeDrain struct {
	StartedAt time.Time `json:"started_at"`
	// Deadline is when the drain is abandoned or, with Force, the remaining sandboxes are killed. Zero means never.
	Deadline time.Time `json:"deadline,omitzero"`
	// MaxParallel is the maximum number of concurrent moves.
	MaxParallel int  `json:"max_parallel"`
	Force       bool `json:"force,omitempty"`
	// All also moves the VMs, and the node-local volumes that sandboxes mount.
	All bool `json:"all,omitempty"`
	// DoneAt is when the drain finished or was abandoned. Error gives the reason if it was abandoned.
	DoneAt time.Time `json:"done_at,omitzero"`
	Error  string    `json:"error,omitempty"`
}

// Active reports whether the drain is in progress.
func (d *NodeDrain) Active() bool { return d != nil && d.DoneAt.IsZero() }

// Drained reports whether the drain has finished successfully.
func (d *NodeDrain) Drained() bool { return d != nil && !d.DoneAt.IsZero() && d.Error == "" }
