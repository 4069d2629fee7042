package servertest

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
)

// Agents reaches nodes in this process.
type Agents struct {
	mu    sync.Mutex
	nodes map[types.NodeID]agentv1connect.AgentServiceClient
	// bucket is what the nodes stored, by checkpoint.
	bucket map[string]kept
	// imageCopies has the names of the evicted images in the bucket.
	imageCopies map[string]bool
}

// kept is a checkpoint in the fake bucket, with its encryption key if it has one.
type kept struct {
	box *agentv1.Sandbox
	key []byte
}

// Stored returns the checkpoints in the shared bucket, sorted.
func (a *Agents) Stored() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Sorted(maps.Keys(a.bucket))
}

// store puts a checkpoint into the bucket. A nil b deletes it.
func (a *Agents) store(checkpoint string, b *agentv1.Sandbox, key []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if b == nil {
		delete(a.bucket, checkpoint)
		return
	}
	if a.bucket == nil {
		a.bucket = make(map[string]kept)
	}
	a.bucket[checkpoint] = kept{b, key}
}

// stored returns a checkpoint's sandbox, or nil if the key is wrong.
func (a *Agents) stored(checkpoint string, key []byte) *agentv1.Sandbox {
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.bucket[checkpoint]
	if k.key != nil && !bytes.Equal(k.key, key) {
		return nil
	}
	return k.box
}

// Readable returns the checkpoints in the bucket that are not encrypted.
func (a *Agents) Readable() (ids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, k := range a.bucket {
		if k.key == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// Agent implements cluster.Agents.
func (a *Agents) Agent(id types.NodeID) (agentv1connect.AgentServiceClient, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c, ok := a.nodes[id]
	return c, ok
}

// Set connects a node, or disconnects it with nil.
func (a *Agents) Set(id types.NodeID, c agentv1connect.AgentServiceClient) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c == nil {
		delete(a.nodes, id)
		return
	}
	a.nodes[id] = c
}
