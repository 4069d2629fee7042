package vmm

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/vmm/firmware"
)

// The files of a VM's optional hardware. A VM has its own copy of the firmware, because its variables only match that build.
const (
	firmwareFile = "firmware"
	nvramFile    = "nvram"
	tpmFile      = "tpm"
)

// hardwareFiles returns the names of those files that the VM has.
func (r *record) hardwareFiles() []string {
	var names []string
	if r.Hardware.UEFI() {
		names = append(names, firmwareFile, nvramFile)
	}
	if r.Hardware.TPM {
		names = append(names, tpmFile)
	}
	return names
}

// createHardware creates the files of a new VM's optional hardware.
func (m *instance) createHardware(rec *record) error {
	sources := map[string]string{tpmFile: os.DevNull} // swtpm initializes an empty file
	if rec.Hardware.UEFI() {
		found, err := firmware.Find(rec.Hardware.Firmware == types.FirmwareSecure)
		if err != nil {
			return err
		}
		sources[firmwareFile], sources[nvramFile] = found.Code, found.Vars
	}
	for _, name := range rec.hardwareFiles() {
		raw, err := os.ReadFile(sources[name])
		if err != nil {
			return err
		}
		path := filepath.Join(m.dir, name)
		if err := errors.Join(durable.Write(path, raw, fileMode), os.Chown(path, jail.Nobody, jail.Nobody)); err != nil {
			return err
		}
	}
	return nil
}

// hardwareBinds returns the firmware and the discs for QEMU's jail.
func (m *instance) hardwareBinds(rec *record) []jail.Bind {
	var out []jail.Bind
	if rec.Hardware.UEFI() {
		out = append(out, jail.Bind{From: filepath.Join(m.dir, firmwareFile), At: "/" + firmwareFile},
			jail.Bind{From: filepath.Join(m.dir, nvramFile), At: "/" + nvramFile, Writable: true})
	}
	for i, d := range rec.Hardware.Discs {
		out = append(out, jail.Bind{From: m.imagePath(d.Digest), At: "/" + discNode(i)})
	}
	return out
}

func discNode(i int) string { return "cd" + strconv.Itoa(i) }

// deviceModels returns QEMU's devices for the disk and the network card.
func deviceModels(h *types.VMHardware) (disk, network string) {
	if h.Devices == types.DevicesCompatible {
		return "ide-hd,bus=ide.0", "e1000e"
	}
	return "virtio-blk-pci", "virtio-net-pci"
}

// hardwareArguments returns QEMU's arguments for the firmware, the USB tablet and the CD drives. The disk precedes the CDs in the boot
// order, so a VM stops booting its installer once the disk is bootable.
func hardwareArguments(h *types.VMHardware) []string {
	var args []string
	if h.UEFI() {
		args = append(args, "-drive", "if=pflash,unit=0,format=raw,readonly=on,file=/"+firmwareFile, "-drive", "if=pflash,unit=1,format=raw,file=/"+nvramFile)
	}
	if h.Firmware == types.FirmwareSecure { // only the firmware may write the keys
		args = append(args, "-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on")
	}
	if h.Devices == types.DevicesCompatible {
		args = append(args, "-device", "qemu-xhci", "-device", "usb-tablet")
	}
	for i := range h.Discs {
		file := qemuObject{"driver": "file", "filename": "/" + discNode(i), "read-only": true}
		args = append(args, "-blockdev", qemuObject{"node-name": discNode(i), "driver": "raw", "read-only": true, "file": file}.String(),
			"-device", fmt.Sprintf("ide-cd,bus=ide.%d,drive=%s,bootindex=%d", i+1, discNode(i), i+2))
	}
	return args
}

// changeDiscs replaces the discs of a stopped VM. The caller holds opLock.
func (m *instance) changeDiscs(vm *types.VM) error {
	if rec, _ := m.current(); slices.Equal(rec.Hardware.Discs, vm.Hardware.Discs) {
		return nil
	}
	before, err := m.requireIdleDisk()
	if err := cmp.Or(err, m.requireImages(vm)); err != nil {
		return err
	}
	if err := m.update(func(r *record) { r.Hardware.Discs = vm.Hardware.Discs }); err != nil {
		return err
	}
	return m.dropImages(&before.VM)
}
