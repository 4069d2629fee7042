package emulator

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/diskfs/go-diskfs/partition/gpt"
)

// efiBytes is the size of an EFI system partition.
const efiBytes = 4 << 20

// efiPartition writes a FAT file system with a GRUB for UEFI that runs a script, and returns its path.
func efiPartition(tb testing.TB, script string) string {
	tb.Helper()
	dir := tb.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "script"), []byte(script), 0o600), os.WriteFile(filepath.Join(dir, "esp"), make([]byte, efiBytes), 0o600)); err != nil {
		tb.Fatal(err)
	}
	MakeDir(tb, filepath.Join(dir, "EFI", "BOOT"))
	modules := filepath.Join(Package(tb, "amd64", "grub-efi-amd64-bin"), "usr/lib/grub/x86_64-efi")
	Output(tb, dir, "grub-mkimage", "-d", modules, "-O", "x86_64-efi", "-p", "/", "-c", "script", "-o", "EFI/BOOT/BOOTX64.EFI", "iso9660", "linux", "search", "echo", "lspci")
	Output(tb, dir, "mformat", "-i", "esp", "::")
	Output(tb, dir, "mcopy", "-s", "-i", "esp", "EFI", "::")
	return filepath.Join(dir, "esp")
}

// EFIGreeting is what an EFIDisk prints, after the list of its PCI devices.
const EFIGreeting = "booted-from-the-EFI-disk"

// EFIDisk returns a raw GPT disk that only UEFI can boot. Its boot loader is not signed.
func EFIDisk(tb testing.TB) string {
	tb.Helper()
	esp, err := os.ReadFile(efiPartition(tb, "lspci\necho "+EFIGreeting+"\n"))
	if err != nil {
		tb.Fatal(err)
	}
	f, err := os.Create(filepath.Join(tb.TempDir(), "disk.raw"))
	if err != nil {
		tb.Fatal(err)
	}
	const size = efiBytes + 2*partition*sector
	table := &gpt.Table{LogicalSectorSize: sector, PhysicalSectorSize: sector, ProtectiveMBR: true, Partitions: []*gpt.Partition{
		{Index: 1, Start: partition, End: partition + efiBytes/sector - 1, Type: gpt.EFISystemPartition},
	}}
	_, err = f.WriteAt(esp, partition*sector)
	if err := errors.Join(err, f.Truncate(size), table.Write(f, size), f.Close()); err != nil {
		tb.Fatal(err)
	}
	return f.Name()
}

const installScript = `#!/busybox sh
/busybox mkdir -p /bin /dev /sys; /busybox --install -s /bin
mount -t devtmpfs dev /dev; mount -t sysfs sys /sys
exec </dev/console >/dev/console 2>&1
for module in /modules/*.ko; do insmod $module; done
until [ -b /dev/vda ]; do sleep 1; done
echo "installing with TPM $(cat /sys/class/tpm/tpm0/tpm_version_major)"
dd if=/disk.raw of=/dev/vda bs=1M conv=fsync && reboot -f
`

// InstallerISOs returns two CDs. The first boots Debian's kernel by UEFI, prints the TPM version, copies an EFIDisk from the second CD to the
// VM's disk, and reboots.
func InstallerISOs(tb testing.TB) (installer, payload string) {
	tb.Helper()
	dir, k := tb.TempDir(), findKernel(tb, "amd64")
	script := filepath.Join(dir, "init")
	if err := errors.Join(os.WriteFile(script, []byte(installScript), 0o600), writeStart(k, filepath.Join(dir, "initrd"), script, "virtio_pci", "virtio_blk")); err != nil {
		tb.Fatal(err)
	}
	esp := efiPartition(tb, "search --file --set=second /payload\nsearch --file --set=root /vmlinuz\nlinux /vmlinuz console=ttyS0 quiet mitigations=off\n"+
		"initrd ($second)/payload /initrd\nboot\n")
	Output(tb, dir, "xorrisofs", "-quiet", "-r", "-o", "installer.iso", "-e", "esp", "-no-emul-boot", "-graft-points", esp, "initrd", "vmlinuz="+k.Image)
	Output(tb, dir, "cp", findBusyBox(tb), EFIDisk(tb), ".")
	Output(tb, dir, "sh", "-c", "ls busybox disk.raw | ./busybox cpio -o -H newc > payload")
	Output(tb, dir, "xorrisofs", "-quiet", "-r", "-o", "payload.iso", "payload")
	return filepath.Join(dir, "installer.iso"), filepath.Join(dir, "payload.iso")
}
