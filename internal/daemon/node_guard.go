package daemon

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// checkRunningRange rejects a network-range that would cut off running sandboxes or VMs. Errors: ErrConflict.
func checkRunningRange(ctx context.Context, cfg *config.Config, jr *journal.Journal) error {
	records, err := jr.Records(ctx)
	if err != nil {
		return err
	}
	for i := range records {
		r := &records[i]
		if r.Warm || r.State != types.StateRunning || !r.Network.GuestAddr.IsValid() || cfg.Range().Contains(r.Network.GuestAddr) {
			continue
		}
		if _, err := net.InterfaceByName(r.Network.Link); err == nil { // a reboot has deleted it
			return errdefs.Conflictf("network-range %s excludes the running sandbox %s at %s: start with the previous range, and pause, kill or drain the sandboxes before you change it",
				cfg.Range(), r.ID, r.Network.GuestAddr)
		}
	}
	return checkRunningVMs(cfg)
}

// checkRunningVMs is the part of checkRunningRange for VMs.
func checkRunningVMs(cfg *config.Config) error {
	for id, at := range vmm.StartedNetworks(filepath.Join(cfg.DataDir, "node", "vms")) {
		if !at.GuestAddr.IsValid() || cfg.Range().Contains(at.GuestAddr) {
			continue
		}
		if _, err := net.InterfaceByName(at.Link); err == nil {
			return errdefs.Conflictf("network-range %s excludes the running VM %s at %s: start with the previous range, and stop or move the VMs before you change it",
				cfg.Range(), id, at.GuestAddr)
		}
	}
	return nil
}

// ownNodeFile has the ID of the server's own node. It is in the directory that a backup contains.
func ownNodeFile(dataDir string) string { return filepath.Join(dataDir, "server", "node-id") }

// restoredNode returns the ID of the server's former node if its volumes or VMs were restored with a backup, and otherwise "".
func restoredNode(dataDir string) types.NodeID {
	if _, err := os.Stat(datadir.JournalPath(dataDir)); !errors.Is(err, os.ErrNotExist) {
		return ""
	}
	for _, dir := range []string{"volumes", "vms"} {
		if entries, _ := os.ReadDir(filepath.Join(dataDir, "node", dir)); len(entries) > 0 { // usually missing
			id, _ := os.ReadFile(ownNodeFile(dataDir)) // missing in a backup before 0.3
			return types.NodeID(strings.TrimSpace(string(id)))
		}
	}
	return ""
}

func recordOwnNode(dataDir string, id types.NodeID) error {
	if text, err := os.ReadFile(ownNodeFile(dataDir)); err == nil && string(text) == string(id)+"\n" {
		return nil
	}
	return durable.Write(ownNodeFile(dataDir), []byte(id+"\n"), 0o600)
}
