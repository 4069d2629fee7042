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

// extFileSystems returns the partitions that have the superblock of ext2, ext3 or ext4.
func extFileSystems(disk *os.File) ([]extent, error) {
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	var t table
	if _, err := disk.ReadAt(t[:], 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return slices.DeleteFunc(t.partitions(size), func(p extent) bool {
		const magicOffset = 1024 + 56
		var magic [2]byte
		_, err := disk.ReadAt(magic[:], p.start+magicOffset)
		return err != nil || magic != [2]byte{0x53, 0xef}
	}), nil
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
