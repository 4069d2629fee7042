package vmm

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
)

// diskNode is the name of the block node of the VM's disk.
const diskNode = "disk0"

// qemuObject is a JSON object for QEMU, such as a block device.
type qemuObject map[string]any

// arguments returns QEMU's command line for a VM whose disk is at the given path. It names every file explicitly, so that QEMU never opens
// a backing file named in the disk.
func arguments(t *Tools, rec *record, cpu, disk string) []string {
	accel := "tcg,tb-size=64"
	if t.Accel == AccelKVM {
		accel = "kvm"
	}
	image := filepath.Join(inJail, imagesDir, digestName(rec.Image))
	memory := strconv.FormatInt(rec.MemoryBytes, 10)
	diskModel, networkModel := deviceModels(&rec.Hardware)
	args := []string{
		"-name", string(rec.ID), "-S", "-nodefaults", "-no-user-config", "-display", "none", "-action", "shutdown=pause",
		"-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
		"-machine", rec.MachineType + ",memory-backend=m0,usb=off", "-accel", accel, "-cpu", cpu, "-smp", strconv.Itoa(rec.CPUs), "-m", "size=" + memory + "B",
		"-object", "memory-backend-ram,id=m0,size=" + memory, "-uuid", uuidOf(rec.ID), "-rtc", "base=utc,clock=host",
		// The sockets are inherited. The monitor's is descriptor 3.
		"-chardev", "socket,id=tty,fd=4,server=on,wait=off", "-serial", "chardev:tty",
		// VNC clients are attached one by one, see Screen. The tablet keeps their pointer in sync with the guest's once the guest has a
		// driver for it.
		"-vnc", "none,share=ignore", "-device", "VGA", "-device", "virtio-tablet-pci", "-object", "rng-random,id=rng0,filename=/dev/urandom", "-device", "virtio-rng-pci,rng=rng0",
		"-blockdev", qemuObject{
			"node-name": diskNode, "driver": "qcow2", "discard": "unmap", "file": qemuObject{"driver": "file", "filename": disk, "discard": "unmap"},
			"backing": qemuObject{"driver": string(rec.Format), "read-only": true, "file": qemuObject{"driver": "file", "filename": image, "read-only": true}},
		}.String(),
		"-device", diskModel + ",drive=" + diskNode + ",bootindex=1",
		"-netdev", rec.netdev(), "-device", networkModel + ",netdev=net0,romfile=,mac=" + macOf(rec.ID),
	}
	if rec.Seeded { // virtio, because cloud kernels have no other disk drivers
		args = append(args, "-blockdev", qemuObject{"node-name": "seed0", "driver": "raw", "read-only": true, "file": qemuObject{"driver": "file", "filename": seedInJail, "read-only": true}}.String(),
			"-device", "virtio-blk-pci,drive=seed0")
	}
	if rec.AgentToken != "" { // the last disk, so that the guest's own disks keep their names
		args = append(args, "-smbios", "type=11,path="+identityInJail,
			"-blockdev", qemuObject{"node-name": "agent0", "driver": "raw", "read-only": true, "file": qemuObject{"driver": "file", "filename": agentInJail, "read-only": true}}.String(),
			"-device", "virtio-blk-pci,drive=agent0,serial="+vmidentity.Disk)
	}
	return slices.Concat(args, hardwareArguments(&rec.Hardware), qmp.Monitor(3))
}

func (n qemuObject) String() string {
	raw, err := json.Marshal(n)
	if err != nil {
		panic(err) // it contains only encodable values
	}
	return string(raw)
}

// macOf returns the permanent MAC address of a VM's network card.
func macOf(id types.VMID) string {
	sum := sha256.Sum256([]byte("mac:" + id))
	return fmt.Sprintf("52:54:00:%02x:%02x:%02x", sum[0], sum[1], sum[2])
}

// uuidOf returns the system UUID that the guest sees.
func uuidOf(id types.VMID) string {
	sum := sha256.Sum256([]byte("uuid:" + id))
	sum[6], sum[8] = sum[6]&0x0f|0x40, sum[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
}
