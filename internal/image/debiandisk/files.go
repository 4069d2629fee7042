package debiandisk

import (
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
	"github.com/cloister-dev/cloister/internal/image/debootstrap"
)

// configure writes the configuration files that packages leave to the administrator.
func configure(root, suite string) error {
	for name, text := range files(suite) {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // a system directory of the image, readable by all its users
			return err
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil { //nolint:gosec // likewise
			return err
		}
	}
	return os.Remove(filepath.Join(root, "etc", "apt", "sources.list"))
}

func files(suite string) map[string]string {
	return map[string]string{
		"etc/fstab":                             "LABEL=" + label + " / ext4 errors=remount-ro,discard 0 1\n",
		"etc/hosts":                             "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n",
		takeAgent[1:]:                           vmidentity.InstallScript(),
		"etc/systemd/system/" + vmidentity.Unit: vmidentity.Service(takeAgent),
		"etc/default/locale":                    "LANG=C.UTF-8\n",
		"etc/apt/sources.list.d/debian.sources": debootstrap.Sources(suite),
		"etc/cloud/cloud.cfg.d/90_cloister.cfg": "datasource_list: [NoCloud, None]\napt: {preserve_sources_list: true}\nlocale: C.UTF-8\n",
		// On a busy emulated node, udev needs longer than systemd's default timeout, which would cancel the serial login prompt.
		"etc/systemd/system/dev-ttyS0.device.d/timeout.conf": "[Unit]\nJobRunningTimeoutSec=infinity\n",
		// update-grub regenerates grub.cfg from this file when a kernel is installed.
		"etc/default/grub":   "GRUB_DEFAULT=0\nGRUB_TIMEOUT=0\nGRUB_DISTRIBUTOR=Debian\nGRUB_CMDLINE_LINUX_DEFAULT=\"\"\nGRUB_CMDLINE_LINUX=\"" + consoles + "\"\n",
		"boot/grub/grub.cfg": "linux /vmlinuz root=LABEL=" + label + " ro " + consoles + "\ninitrd /initrd.img\nboot\n",
	}
}

// takeAgent is the script that fetches the VM's guest agent at boot.
const takeAgent = "/usr/local/lib/cloister-agent"

// consoles are the kernel consoles: the display, and the serial port for boot messages.
const consoles = "console=tty0 console=ttyS0,115200"
