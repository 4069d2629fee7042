package wire

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
)

// VMToWire encodes a VM.
func VMToWire(v *types.VM) *vmv1.Machine {
	return &vmv1.Machine{
		Id: string(v.ID), Name: v.Name, Project: string(v.Project), Image: v.Image, ImageName: v.ImageName, Format: string(v.Format),
		Cpus: int32(v.CPUs), MemoryBytes: v.MemoryBytes, DiskBytes: v.DiskBytes, AutoStart: v.AutoStart, //nolint:gosec // validated when the VM was requested
		CreatedAt: TimeToWire(v.CreatedAt), CreatedBy: v.CreatedBy, User: v.User, Network: v.Member.Network, NetworkAddress: v.Member.Address,
		Egress: EgressToWire(v.Egress), Hardware: hardwareToWire(&v.Hardware),
	}
}

// VMFromWire decodes a VM on the given node.
func VMFromWire(node types.NodeID, w *vmv1.Machine) types.VM {
	return types.VM{
		ID: types.VMID(w.GetId()), Name: w.GetName(), Project: types.Project(w.GetProject()), Node: node, Image: w.GetImage(), ImageName: w.GetImageName(),
		Format: types.DiskFormat(w.GetFormat()), CPUs: int(w.GetCpus()), MemoryBytes: w.GetMemoryBytes(), DiskBytes: w.GetDiskBytes(), AutoStart: w.GetAutoStart(),
		CreatedAt: TimeFromWire(w.GetCreatedAt()), CreatedBy: w.GetCreatedBy(), User: w.GetUser(),
		Member: types.VMMember{Network: w.GetNetwork(), Address: w.GetNetworkAddress()}, Egress: EgressFromWire(w.GetEgress()),
		Hardware: hardwareFromWire(w.GetHardware()),
	}
}

func hardwareToWire(h *types.VMHardware) *vmv1.Hardware {
	w := &vmv1.Hardware{Firmware: string(h.Firmware), Devices: string(h.Devices), Tpm: h.TPM}
	for _, d := range h.Discs {
		w.Discs = append(w.Discs, &vmv1.Disc{Name: d.Name, Digest: d.Digest})
	}
	return w
}

func hardwareFromWire(w *vmv1.Hardware) types.VMHardware {
	h := types.VMHardware{Firmware: types.Firmware(w.GetFirmware()), Devices: types.DeviceProfile(w.GetDevices()), TPM: w.GetTpm()}
	for _, d := range w.GetDiscs() {
		h.Discs = append(h.Discs, types.Disc{Name: d.GetName(), Digest: d.GetDigest()})
	}
	return h
}

// FirstBootToWire encodes a first-boot configuration.
func FirstBootToWire(f *types.FirstBoot) *vmv1.FirstBoot {
	if f == nil {
		return nil
	}
	return &vmv1.FirstBoot{User: f.User, PasswordHash: f.PasswordHash, SshKeys: f.SSHKeys, UserData: f.UserData}
}

// FirstBootFromWire is the inverse of FirstBootToWire.
func FirstBootFromWire(w *vmv1.FirstBoot) *types.FirstBoot {
	if w == nil {
		return nil
	}
	return &types.FirstBoot{User: w.GetUser(), PasswordHash: w.GetPasswordHash(), SSHKeys: w.GetSshKeys(), UserData: w.GetUserData()}
}

// VMStatusToWire encodes a VM's status.
func VMStatusToWire(s types.VMStatus) *vmv1.Status {
	return &vmv1.Status{State: string(s.State), Reason: s.Reason, Since: TimeToWire(s.Since), Cause: string(s.Cause), Interrupted: s.Interrupted}
}

// VMStatusFromWire is the inverse of VMStatusToWire.
func VMStatusFromWire(w *vmv1.Status) types.VMStatus {
	return types.VMStatus{
		State: types.VMState(w.GetState()), Reason: w.GetReason(), Since: TimeFromWire(w.GetSince()), Cause: types.Cause(w.GetCause()), Interrupted: w.GetInterrupted(),
	}
}

// CopyHeader is the HTTP header in which a server describes the VM that a node is receiving.
const CopyHeader = "Cloister-Machine"
