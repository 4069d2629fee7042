package generalize

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
)

const sector = 512

// table is the start of a disk: the MBR, the GPT header and the standard 128 GPT entries. The UEFI specification defines their fields.
type table [34 * sector]byte

// extent is a range of a file, in bytes.
type extent struct{ start, size int64 }

func (e extent) end() int64 { return e.start + e.size }

// extMagic is in the superblock of ext2, ext3 and ext4.
const extMagic, extMagicOffset = "\x53\xef", 1024 + 56

// maxAuxiliaryBytes is the size of Microsoft's largest reserved partition. Those of boot loaders are smaller.
const maxAuxiliaryBytes = 128 << 20

func (e extent) has(disk *os.File, offset int64, magic string) bool {
	got := make([]byte, len(magic))
	_, err := disk.ReadAt(got, e.start+offset)
	return err == nil && string(got) == magic
}

// mayHoldUnix reports whether a partition has a Linux format that e2fsprogs cannot edit, or is large enough for a system and has no format of Windows.
func (e extent) mayHoldUnix(disk *os.File) bool {
	has := func(offset int64, magic string) bool { return e.has(disk, offset, magic) }
	linux := has(0, "XFSB") || has(0x10040, "_BHRfS_M") || has(sector, "LABELONE") || has(0, "LUKS")
	windows := has(3, "NTFS") || has(3, "-FVE-FS-") || has(3, "EXFAT") || has(54, "FAT") || has(82, "FAT")
	return linux || !windows && (e.start > 0 || has(extMagicOffset, extMagic)) && e.size > maxAuxiliaryBytes
}

func partitionsOf(disk *os.File) ([]extent, error) {
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	var t table
	if _, err := disk.ReadAt(t[:], 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return t.partitions(size), nil
}

// partitions returns the GPT or primary MBR partitions, or the whole disk if it has none. They are inside the disk and do not overlap.
func (t *table) partitions(diskBytes int64) []extent {
	var out []extent
	add := func(first, count uint64) {
		sectors := uint64(diskBytes / sector)                     //nolint:gosec // a size is not negative
		p := extent{int64(first) * sector, int64(count) * sector} //nolint:gosec // checked below
		overlaps := func(o extent) bool { return p.start < o.end() && o.start < p.end() }
		if first > 0 && first < sectors && count > 0 && count <= sectors-first && !slices.ContainsFunc(out, overlaps) {
			out = append(out, p)
		}
	}
	switch le := binary.LittleEndian; {
	case string(t[sector:sector+8]) == "EFI PART":
		for entry := range slices.Chunk(t[2*sector:], 128) {
			first, last := le.Uint64(entry[32:]), le.Uint64(entry[40:])
			add(first, last-first+1)
		}
	case string(t[sector-2:sector]) == "\x55\xaa":
		for entry := range slices.Chunk(t[446:sector-2], 16) {
			add(uint64(le.Uint32(entry[8:])), uint64(le.Uint32(entry[12:])))
		}
	}
	if len(out) == 0 {
		return []extent{{0, diskBytes}}
	}
	return out
}
