package vmm

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// The files in a VM's directory.
const (
	recordFile = "machine.json"
	diskFile   = "disk"
	seedFile   = "seed"
	qmpSocket  = "qmp"
	ttySocket  = "serial"

	dirMode  = 0o700
	fileMode = 0o600
)

// record is the stored state of a VM: its definition and its last known status.
type record struct {
	types.VM
	// MachineType is the q35 machine type. The VM keeps it as long as QEMU supports it, because guests can break when the hardware changes.
	MachineType string `json:"board"`
	// CPU is what the running or saved guest booted with; nil if version 0.2 or earlier started it.
	CPU *qmp.CPU `json:"cpu,omitempty"`
	// Created means that its disk is complete.
	Created bool `json:"made"`
	// Seeded means that it has a cloud-init seed disk.
	Seeded bool           `json:"seeded,omitempty"`
	Status types.VMStatus `json:"status"`
	// Started means that a QEMU process may exist. Boot is the host's boot ID at the time it was started.
	Started bool   `json:"started,omitempty"`
	Boot    string `json:"boot,omitempty"`
	// Network is the network of that process.
	Network *guestnet.Attachment `json:"network,omitempty"`
	// Addresses are the guest's last known IP addresses.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// AgentToken is the guest agent's token while the VM is running.
	AgentToken string `json:"agent_token,omitempty"`
	// Snapshots are in the disk's file.
	Snapshots []types.VMSnapshot `json:"snapshots,omitempty"`
	// SnapshotLimit is the number of snapshots that the file size limit of the running QEMU allows; 0 if version 0.2 started it.
	SnapshotLimit int `json:"snapshot_limit,omitempty"`
	// Moving blocks starts, because another node may already own the disk. The server's record names the owner.
	Moving bool `json:"moving,omitempty"`
	// Ending is set during a shutdown.
	Ending *shutdown `json:"ending,omitempty"`
	// Interrupted means that the VM was shut down because of its host, and is started again with the next process.
	Interrupted bool `json:"interrupted,omitempty"`
}

// shutdown describes a stop in progress. It is graceful until By and forced afterwards. Restart starts the VM again after it.
type shutdown struct {
	By      time.Time `json:"by"`
	Restart bool      `json:"again,omitempty"`
}

func readRecord(dir string) (*record, error) {
	raw, err := os.ReadFile(filepath.Join(dir, recordFile)) //nolint:gosec // in the VM directory
	if err != nil {
		return nil, err
	}
	r := &record{}
	if err := json.Unmarshal(raw, r); err != nil {
		return nil, fmt.Errorf("read %s: %w", filepath.Join(dir, recordFile), err)
	}
	if string(r.ID) != filepath.Base(dir) {
		return nil, errdefs.Conflictf("%s is the record of VM %.40q", filepath.Join(dir, recordFile), r.ID)
	}
	r.Status.ConvertLegacy()
	return r, nil
}

func (r *record) write(dir string) error {
	raw, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("write the record of VM %s: %w", r.ID, err)
	}
	if err := durable.Write(filepath.Join(dir, recordFile), raw, fileMode); err != nil {
		return fmt.Errorf("write the record of VM %s: %w", r.ID, err)
	}
	return nil
}

// StartedNetworks returns the networks of the VMs in dir whose QEMU process may exist, by VM ID. It needs no Manager. It skips damaged
// records, which Recover reports.
func StartedNetworks(dir string) map[types.VMID]guestnet.Attachment {
	out := make(map[types.VMID]guestnet.Attachment)
	entries, _ := os.ReadDir(dir) // missing before the first start
	for _, e := range entries {
		if r, err := readRecord(filepath.Join(dir, e.Name())); err == nil && r.Started && r.Network != nil {
			out[r.ID] = *r.Network
		}
	}
	return out
}
