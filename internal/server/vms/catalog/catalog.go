// Package catalog lists well-known cloud images, and parses the checksum lists that their publishers provide. It does no I/O.
package catalog

import (
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Entry is a cloud image. Its URLs always refer to the publisher's latest build.
type Entry struct{ Name, Title, URL, Checksums string }

// All returns the catalog, sorted by name.
func All() []Entry {
	entry := func(name, title, dir, file, sums string) Entry { return Entry{name, title, dir + file, dir + sums} }
	return []Entry{
		entry("almalinux-9", "AlmaLinux 9", "https://repo.almalinux.org/almalinux/9/cloud/x86_64/images/", "AlmaLinux-9-GenericCloud-latest.x86_64.qcow2", "CHECKSUM"),
		entry("debian-12", "Debian 12", "https://cloud.debian.org/images/cloud/bookworm/latest/", "debian-12-generic-amd64.qcow2", "SHA512SUMS"),
		entry("debian-13", "Debian 13", "https://cloud.debian.org/images/cloud/trixie/latest/", "debian-13-generic-amd64.qcow2", "SHA512SUMS"),
		entry("rocky-9", "Rocky Linux 9", "https://dl.rockylinux.org/pub/rocky/9/images/x86_64/", "Rocky-9-GenericCloud-Base.latest.x86_64.qcow2", "CHECKSUM"),
		entry("ubuntu-22.04", "Ubuntu 22.04 LTS", "https://cloud-images.ubuntu.com/releases/jammy/release/", "ubuntu-22.04-server-cloudimg-amd64.img", "SHA256SUMS"),
		entry("ubuntu-24.04", "Ubuntu 24.04 LTS", "https://cloud-images.ubuntu.com/releases/noble/release/", "ubuntu-24.04-server-cloudimg-amd64.img", "SHA256SUMS"),
	}
}

// Find returns an entry by name. Errors: ErrNotFound.
func Find(name string) (Entry, error) {
	var names []string
	for _, e := range All() {
		if e.Name == name {
			return e, nil
		}
		names = append(names, e.Name)
	}
	return Entry{}, errdefs.NotFoundf("the catalog has no image %.80q; it has %s", name, strings.Join(names, ", "))
}
