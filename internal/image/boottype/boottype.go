// Package boottype determines from the first sectors of a disk image how it boots.
//
// The offsets are those of ECMA-119 (ISO 9660) and of the UEFI specification's chapter on partition tables.
package boottype

import (
	"bytes"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// HeadBytes is how much of an image the functions need.
const HeadBytes = 64 << 10

const sector = 512

func hasAt(head []byte, offset int, want string) bool {
	return len(head) >= offset && bytes.HasPrefix(head[offset:], []byte(want))
}

func hasMBR(head []byte) bool { return hasAt(head, sector-2, "\x55\xaa") }

// Kind recognizes ISO 9660 images. It returns "" for a disk.
func Kind(head []byte) types.ImageKind {
	switch {
	case !hasAt(head, 16*2048+1, "CD001"):
		return ""
	case hasMBR(head):
		return types.ImageHybridISO
	}
	return types.ImageISO
}

// NeedsUEFI reports whether a disk has an EFI system partition and nothing that BIOS could boot.
func NeedsUEFI(head []byte) bool {
	if !hasMBR(head) {
		return false
	}
	code := head[:440]
	efi, bios := scanMBR(head), true
	if hasAt(head, sector, "EFI PART") {
		// Partitioning tools write generic boot code, which fails without a partition to load.
		efi, bios = scanGPT(head)
		bios = bios || bytes.Contains(code, []byte("GRUB"))
	}
	return efi && (!bios || len(bytes.Trim(code, "\x00")) == 0)
}

func scanMBR(head []byte) (efi bool) {
	for entry := range slices.Chunk(head[446:510], 16) {
		efi = efi || entry[4] == 0xef
	}
	return efi
}

// Partition type GUIDs, in their byte order on disk.
const (
	efiSystem   = "\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b"
	biosBoot    = "Hah!IdontNeedEFI"
	freeBSDBoot = "\x9d\x6b\xbd\x83\x41\x7f\xdc\x11\xbe\x0b\x00\x15\x60\xb8\x4f\x0f"
)

// scanGPT reports which firmware types have a partition. It reads the standard table of 128 entries, which follows the header.
func scanGPT(head []byte) (efi, bios bool) {
	const entryBytes, attributes, legacyBootable = 128, 48, 1 << 2
	for at := 2 * sector; at+entryBytes <= min(len(head), 34*sector); at += entryBytes {
		efi = efi || hasAt(head, at, efiSystem)
		bios = bios || hasAt(head, at, biosBoot) || hasAt(head, at, freeBSDBoot) || head[at+attributes]&legacyBootable != 0
	}
	return efi, bios
}
