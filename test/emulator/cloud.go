package emulator

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

const (
	sector = 512
	// partition is the first sector of the only partition. The boot loader precedes it.
	partition = 2048
	grubDir   = "/usr/lib/grub/i386-pc"
)

// If its user is Appliance, a CloudDisk guest starts no agent and sends packets from ApplianceAddress.
const (
	Appliance        = "appliance"
	ApplianceAddress = "192.0.2.77"
)

// CloudDisk returns a disk image that boots by BIOS, like a cloud image. It contains GRUB, Debian's kernel, BusyBox, and testdata/cloud as
// init.
func CloudDisk(tb testing.TB) string {
	tb.Helper()
	return cloudDisk(tb, false)
}

// PersistentDisk is like CloudDisk, but its guest stores /home on the disk, has terminals, and responds to the power button.
func PersistentDisk(tb testing.TB) string {
	tb.Helper()
	return cloudDisk(tb, true)
}

func cloudDisk(tb testing.TB, persistent bool) string {
	tb.Helper()
	dir := tb.TempDir()
	k := findKernel(tb, "amd64")
	boot := MakeDir(tb, filepath.Join(dir, "files"))
	Output(tb, harness.Root(), "env", "GOARCH=amd64", "go", "build", "-ldflags=-s -w", "-o", filepath.Join(dir, "init"), "./test/emulator/testdata/cloud")
	modules := []string{"virtio_pci", "virtio_blk", "virtio_net", "isofs"}
	if persistent {
		MakeDir(tb, filepath.Join(boot, "home"))
		modules = append(modules, "button", "evdev")
	}
	if err := writeStart(k, filepath.Join(boot, "initrd"), filepath.Join(dir, "init"), modules...); err != nil {
		tb.Fatal(err)
	}
	Output(tb, dir, "cp", k.Image, filepath.Join(boot, "vmlinuz"))
	Output(tb, dir, "cp", findBusyBox(tb), filepath.Join(boot, "busybox"))
	const script = "set root=(hd0,msdos1)\nlinux /vmlinuz console=ttyS0 quiet panic=-1 mitigations=off\ninitrd /initrd\nboot\n"
	if err := os.WriteFile(filepath.Join(dir, "script"), []byte(script), 0o600); err != nil {
		tb.Fatal(err)
	}
	Output(tb, dir, "grub-mkimage", "-O", "i386-pc", "-p", "/", "-c", "script", "-o", "core", "biosdisk", "part_msdos", "ext2", "linux")
	Output(tb, dir, "mke2fs", "-q", "-F", "-t", "ext2", "-d", boot, "partition", "64M")
	disk := filepath.Join(dir, "disk.raw")
	if err := joinDisk(dir, disk); err != nil {
		tb.Fatal(err)
	}
	return disk
}

// joinDisk writes the boot loader and then the partition to the disk image.
func joinDisk(dir, disk string) error {
	first, err := os.ReadFile(filepath.Join(grubDir, "boot.img"))
	if err != nil {
		return err
	}
	core, err := os.ReadFile(filepath.Join(dir, "core")) //nolint:gosec // the test's own file
	if err != nil {
		return err
	}
	files, err := os.ReadFile(filepath.Join(dir, "partition")) //nolint:gosec // likewise
	if err != nil {
		return err
	}
	if len(first) != sector || len(core) > (partition-1)*sector {
		return fmt.Errorf("boot loader of %d and %d bytes", len(first), len(core))
	}
	const table, bootable, linux = 446, 0x80, 0x83
	entry := first[table : sector-2]
	clear(entry) // only floppies need this code
	entry[0], entry[4] = bootable, linux
	binary.LittleEndian.PutUint32(entry[8:], partition)
	binary.LittleEndian.PutUint32(entry[12:], uint32(len(files)/sector)) //nolint:gosec // 64 MiB
	out := make([]byte, partition*sector, partition*sector+len(files))
	copy(out, first)
	copy(out[sector:], core)
	return os.WriteFile(disk, append(out, files...), 0o600) //nolint:gosec // likewise
}

// findBusyBox returns the path of a static BusyBox binary.
func findBusyBox(tb testing.TB) string {
	tb.Helper()
	dir := Package(tb, "amd64", "busybox-static")
	for _, name := range []string{"bin/busybox", "usr/bin/busybox"} {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return filepath.Join(dir, name)
		}
	}
	tb.Fatalf("%s has no busybox: delete the directory to download the package again", dir)
	return ""
}
