package vmm

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
)

// maxLiveSnapshots is how many snapshots a VM can gain between two starts. QEMU's file size limit is fixed when it starts, and must allow
// for each of them.
const maxLiveSnapshots = 8

// createSnapshot adds a snapshot to the disk's file. The caller holds opLock.
func (m *instance) createSnapshot(ctx context.Context, name string) error {
	rec, r := m.current()
	if r == nil {
		return m.onDisk(ctx, &rec, "snapshot", "-q", "-c", name, m.diskInJail())
	}
	if len(rec.Snapshots) >= rec.SnapshotLimit {
		return errdefs.Conflictf("VM %s cannot take another snapshot until its next start: run `cloister vm restart %s` first", rec.Name, rec.Name)
	}
	if r.agent.up.Load() {
		m.syncGuest(ctx)
	}
	return r.snapshotCommand(ctx, "blockdev-snapshot-internal-sync", name)
}

// deleteSnapshot removes a snapshot from the disk's file. The caller holds opLock.
func (m *instance) deleteSnapshot(ctx context.Context, name string) error {
	rec, r := m.current()
	if r == nil {
		return m.onDisk(ctx, &rec, "snapshot", "-q", "-d", name, m.diskInJail())
	}
	return r.snapshotCommand(ctx, "blockdev-snapshot-delete-internal-sync", name)
}

// snapshotCommand ignores the cancellation of ctx, because QEMU would complete the command and the record must match.
func (r *qemuProcess) snapshotCommand(ctx context.Context, command, name string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), memoryTimeout)
	defer cancel()
	return r.client.Do(ctx, command, qemuObject{"device": diskNode, "name": name}, nil)
}

// syncTimeout limits the wait for a guest to write its cached data.
const syncTimeout = 5 * time.Second

// syncGuest has the guest write its cached data to the disk. If that fails, a snapshot still equals the disk after a power loss.
func (m *instance) syncGuest(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	guest := processconnect.NewProcessClient(agentClient{m}, agentURL, connect.WithReadMaxBytes(maxAgentResponse))
	events, err := guest.Start(ctx, &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/bin/sync"}})
	if err != nil {
		return
	}
	defer func() { _ = events.Close() }() // read-only
	for events.Receive() {
		if events.Msg().GetEvent().GetEnd() != nil {
			return
		}
	}
}
