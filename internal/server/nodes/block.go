package nodes

import (
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// blocklist has the nodes of removed servers. They have no membership to revoke, and run until their daemon notices the removal.
type blocklist struct {
	// mu is held for reading during a registration.
	mu  sync.RWMutex
	ids map[types.NodeID]bool
}

// SetBlocked rejects a node's registrations, or accepts them again. It waits for those in flight.
func (ns *Manager) SetBlocked(id types.NodeID, blocked bool) {
	ns.blocked.mu.Lock()
	defer ns.blocked.mu.Unlock()
	if ns.blocked.ids == nil {
		ns.blocked.ids = map[types.NodeID]bool{}
	}
	ns.blocked.ids[id] = blocked
}
