package types

import (
	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Firmware is the firmware that boots a VM.
type Firmware string

// The firmware types. FirmwareSecure is UEFI with Secure Boot and Microsoft's keys.
const (
	FirmwareBIOS   Firmware = "bios"
	FirmwareUEFI   Firmware = "uefi"
	FirmwareSecure Firmware = "uefi-secure"
)

// DeviceProfile selects the models of a VM's disk controller, network card and pointer.
type DeviceProfile string

// The device profiles. DevicesCompatible has SATA, an Intel network card and a USB tablet, for which Windows includes drivers.
const (
	DevicesVirtio     DeviceProfile = "virtio"
	DevicesCompatible DeviceProfile = "compatible"
)

// MaxDiscs is the maximum number of CD drives in a VM.
const MaxDiscs = 2

// Disc is an ISO image in a CD drive.
type Disc struct {
	Name   string `json:"name"`
	Digest string `json:"digest"`
}

// VMHardware is the optional hardware of a VM. The zero value means BIOS and virtio.
type VMHardware struct {
	Firmware Firmware      `json:"firmware,omitempty"`
	Devices  DeviceProfile `json:"devices,omitempty"`
	TPM      bool          `json:"tpm,omitempty"`
	Discs    []Disc        `json:"discs,omitempty"`
}

// UEFI reports whether the VM boots with UEFI.
func (h *VMHardware) UEFI() bool { return h.Firmware == FirmwareUEFI || h.Firmware == FirmwareSecure }

// Default reports whether every version of Cloister can run this hardware.
func (h *VMHardware) Default() bool {
	return !h.UEFI() && h.Devices != DevicesCompatible && !h.TPM && len(h.Discs) == 0
}

// Check validates the hardware. Errors: ErrInvalid.
func (h *VMHardware) Check() error {
	switch {
	case h.Firmware != "" && h.Firmware != FirmwareBIOS && !h.UEFI():
		return errdefs.Invalidf("firmware %.40q: must be %s, %s or %s", h.Firmware, FirmwareBIOS, FirmwareUEFI, FirmwareSecure)
	case h.Devices != "" && h.Devices != DevicesVirtio && h.Devices != DevicesCompatible:
		return errdefs.Invalidf("devices %.40q: must be %s or %s", h.Devices, DevicesVirtio, DevicesCompatible)
	case len(h.Discs) > MaxDiscs:
		return errdefs.Invalidf("%d ISO images: a VM has at most %d CD drives", len(h.Discs), MaxDiscs)
	}
	return nil
}

// BlankImage is the digest of the base image of an empty disk: a raw file of BlankImageBytes zeros. Servers do not store it.
const (
	BlankImage      = "sha256:076a27c79e5ace2a3d47f9dd2e83e4ff6ea8872b3c2218f66c92b89b55f36560"
	BlankImageBytes = 512
)

// Images returns the digests of the files that a VM needs: its base image and its discs.
func (v *VM) Images() []string {
	out := []string{v.Image}
	for _, d := range v.Hardware.Discs {
		out = append(out, d.Digest)
	}
	return out
}

// ImageKind tells disks from CDs. It is empty for a disk.
type ImageKind string

// The kinds of ISO 9660 images. A hybrid image also boots as a disk.
const (
	ImageISO       ImageKind = "iso"
	ImageHybridISO ImageKind = "hybrid-iso"
)

// VMReadiness is the boot progress of a running VM. It is empty in other states, and on nodes of version 0.2.
type VMReadiness string

// A VM is ready once its guest agent responds and its user exists. VMNoAgent means that the agent is no longer expected.
const (
	VMBooting VMReadiness = "booting"
	VMReady   VMReadiness = "ready"
	VMNoAgent VMReadiness = "no_agent"
)
