// Package debiandisk builds BIOS-bootable VM disk images from Debian packages. An image has GRUB, Debian's cloud kernel, systemd, SSH, and
// cloud-init with the NoCloud data source.
//
// The boot loader and the file system are created with the image's own tools, so their versions are compatible.
package debiandisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
	"github.com/cloister-dev/cloister/internal/image/debootstrap"
)

// DefaultSuite is the Debian release that is built by default.
const DefaultSuite = "bookworm"

const (
	// diskBytes is the image's virtual size and so the minimum disk size of a VM. The root file system grows with the disk.
	diskBytes = 3 << 30
	// bootstrapShare is the progress fraction at which debootstrap finishes.
	bootstrapShare = 0.9
	// label is the label of the root file system.
	label = "cloister-system"
)

// packages returns the packages in addition to Debian's minbase. debootstrap does not resolve the dependency on python3-cffi-backend.
func packages() []string {
	return []string{
		"systemd", "systemd-sysv", "systemd-resolved", "libnss-resolve", "systemd-timesyncd", "dbus", "udev", "linux-image-cloud-amd64", "initramfs-tools",
		"grub-pc-bin", "grub2-common", "cloud-init", "python3-cffi-backend", "cloud-guest-utils", "fdisk", "openssh-server", "sudo", "ca-certificates",
		"curl", "iproute2", "iputils-ping", "less", "nano", "vim-tiny", "man-db", "procps", "bash-completion", "apparmor",
	}
}

var suiteForm = regexp.MustCompile(`^[a-z]{1,32}$`)

// Make builds a disk image of a Debian suite and returns its path. dir must be empty, and holds the image and the temporary files. report
// receives the progress from 0 to 1 and an optional message. Errors: those of debootstrap, and ErrUnsupported unless the host is x86-64.
func Make(ctx context.Context, b *debootstrap.Bootstrapper, suite, dir string, report func(fraction float64, message string)) (disk string, err error) {
	if !suiteForm.MatchString(suite) {
		return "", errdefs.Invalidf("suite %.40q: expected a Debian release name, as in %s", suite, DefaultSuite)
	}
	if runtime.GOARCH != "amd64" {
		return "", errdefs.Unsupportedf("x86-64 disk images can be built only on an x86-64 host, but the server is %s: build the disk elsewhere and import it with `cloister image add`", runtime.GOARCH)
	}
	if err := b.Check(suite); err != nil {
		return "", err
	}
	unlock, err := b.Lock(ctx, func() { report(0, "waiting for another bootstrap on this host") })
	if err != nil {
		return "", err
	}
	root := filepath.Join(dir, "root")
	err = b.Fill(ctx, &debootstrap.Request{Suite: suite, Arch: "amd64", Target: root, Packages: packages()}, func(fraction float64, message string) {
		report(fraction*bootstrapShare, message)
	})
	unlock()
	if err != nil {
		return "", err
	}
	report(bootstrapShare, "creating the disk")
	return finish(ctx, dir, suite)
}

// finish creates the disk image from the bootstrapped tree in dir, and removes the tree.
func finish(ctx context.Context, dir, suite string) (disk string, err error) {
	root := filepath.Join(dir, "root")
	disk = filepath.Join(dir, "disk")
	err = errors.Join(configure(root, suite), os.WriteFile(disk, nil, 0o600))
	if err == nil {
		err = os.Truncate(disk, diskBytes)
	}
	if err == nil {
		err = debootstrap.Inside(ctx, root, script())
	}
	if err == nil {
		err = makeBootable(disk, filepath.Join(dir, "boot.img"), filepath.Join(dir, "core.img"))
	}
	if err != nil {
		return "", fmt.Errorf("create the disk: %w", err)
	}
	return disk, os.RemoveAll(root)
}

// script returns the script that runs in the chroot. It creates the boot loader and then the root file system.
func script() string {
	return strings.NewReplacer("AGENT", vmidentity.Unit, "LABEL", label, "OFFSET", strconv.Itoa(systemStart*sector), "KIBIBYTES", strconv.Itoa((systemEnd-systemStart+1)*sector>>10)).Replace(`
PATH=/usr/sbin:/usr/bin:/sbin:/bin
systemctl -q enable systemd-networkd systemd-resolved ssh AGENT
ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
rm -f /etc/ssh/ssh_host_* /etc/hostname /var/lib/dbus/machine-id /var/log/*.log /var/log/apt/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb
rm -rf /var/lib/apt/lists/* /debootstrap
: > /etc/machine-id
mkdir -p /boot/grub/i386-pc
cp /usr/lib/grub/i386-pc/*.mod /usr/lib/grub/i386-pc/*.lst /boot/grub/i386-pc/
cp /usr/lib/grub/i386-pc/boot.img /media/boot.img
grub-mkimage -O i386-pc -p '(,gpt1)/boot/grub' -o /media/core.img biosdisk part_gpt ext2
mke2fs -q -F -t ext4 -L LABEL -d /mnt -E root_owner=0:0,offset=OFFSET /media/disk KIBIBYTESk
`)
}
