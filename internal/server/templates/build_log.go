package templates

import (
	"slices"

	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Clients read a build's log from the number of entries that they have. A node's part of the log is lost with its restart, so the server
// retains what clients have read of it, and the next run continues after that.

// maxLogOffset limits the placeholders for the entries that were read through an earlier server.
const maxLogOffset = 20_000

// recordRead notes that a client has read a running build's log up to an offset, and then got some entries.
func (b *Builds) recordRead(id string, offset int, entries []wire.LogEntry) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.trackedOf(id)
	if offset <= maxLogOffset {
		t.readTo = max(t.readTo, offset+len(entries))
	}
	if known := len(t.serverLog) + len(t.nodeLog) - offset; known >= 0 && known < len(entries) {
		t.nodeLog = append(t.nodeLog, entries[known:]...)
	}
}

// retainLog moves what clients have read of an interrupted run into the server's part of the log.
func (b *Builds) retainLog(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.trackedOf(id)
	t.serverLog, t.nodeLog = slices.Concat(t.serverLog, t.nodeLog), nil
	for len(t.serverLog) < t.readTo {
		t.serverLog = append(t.serverLog, logEntry("debug", "this line was lost in a restart"))
	}
}

// dropNodeLog frees the copy of the node's log, once the build has ended.
func (b *Builds) dropNodeLog(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t := b.known[id]; t != nil {
		t.nodeLog = nil
	}
}
