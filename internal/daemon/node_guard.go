package daemon

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// checkRunningRange rejects a network-range that would cut off running sandboxes or VMs. Errors: ErrConflict.
func (d *daemon) checkRunningRange(ctx context.Context, jr *journal.Journal) error {
	records, err := jr.Records(ctx)
	if err != nil {
		return err
	}
	for i := range records {
		r := &records[i]
		if r.Warm || r.State != types.StateRunning || !r.Network.GuestAddr.IsValid() || d.cfg.Range().Contains(r.Network.GuestAddr) {
			continue
		}
		if _, err := net.InterfaceByName(r.Network.Link); err == nil { // a reboot has deleted it
			return errdefs.Conflictf("network-range %s excludes the running sandbox %s at %s: start with the previous range, and pause, kill or drain the sandboxes before you change it",
				d.cfg.Range(), r.ID, r.Network.GuestAddr)
		}
	}
	return d.checkRunningVMs()
}

// checkRunningVMs is the part of checkRunningRange for VMs.
func (d *daemon) checkRunningVMs() error {
	for id, at := range vmm.StartedNetworks(d.path("node", "vms")) {
		if !at.GuestAddr.IsValid() || d.cfg.Range().Contains(at.GuestAddr) {
			continue
		}
		if _, err := net.InterfaceByName(at.Link); err == nil {
			return errdefs.Conflictf("network-range %s excludes the running VM %s at %s: start with the previous range, and stop or move the VMs before you change it",
				d.cfg.Range(), id, at.GuestAddr)
		}
	}
	return nil
}

// ownNodeFile has the ID of the server's own node. It is in the directory that a backup contains.
func (d *daemon) ownNodeFile() string { return d.path("server", "node-id") }

// restoredNode returns the ID of the server's former node if its volumes or VMs were restored with a backup, and otherwise "".
func (d *daemon) restoredNode() types.NodeID {
	if _, err := os.Stat(datadir.JournalPath(d.cfg.DataDir)); !errors.Is(err, os.ErrNotExist) {
		return ""
	}
	for _, dir := range []string{"volumes", "vms"} {
		if entries, _ := os.ReadDir(d.path("node", dir)); len(entries) > 0 { // usually missing
			id, _ := os.ReadFile(d.ownNodeFile()) // missing in a backup before 0.3
			return types.NodeID(strings.TrimSpace(string(id)))
		}
	}
	return ""
}

func (d *daemon) recordOwnNode(id types.NodeID) error {
	if text, err := os.ReadFile(d.ownNodeFile()); err == nil && string(text) == string(id)+"\n" {
		return nil
	}
	return durable.Write(d.ownNodeFile(), []byte(id+"\n"), 0o600)
}
