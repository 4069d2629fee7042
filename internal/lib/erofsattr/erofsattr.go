// Package erofsattr defines how an image stores extended attributes. It has no state.
//
// gVisor rejects an EROFS inode that has attributes, and Linux needs them there. So an image with attributes has its superblock and
// inodes twice, and both copies share the data blocks. Each inode is followed by its attributes in EROFS's inline form:
//
//   - The first copy starts the image. Its inodes count their attributes in a reserved field, which only Cloister reads.
//   - The second copy is a regular file system for Linux. A partition table in the image's first sector gives its offset.
//
// An inode has the same number in both copies.
package erofsattr

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"
)

const (
	// InodeSize is the size of an extended inode, in bytes.
	InodeSize = 64
	// CountField is the offset of the inode's field that has Count for Linux.
	CountField = 2
	// ReservedCountField is the offset of the field that has Count for gVisor.
	ReservedCountField = 48
	// SectorSize is the size of the partition table, and its unit.
	SectorSize = 512
	// MaxBytes limits the encoded attributes of one file.
	MaxBytes = 128 << 10

	headerSize, entrySize, unit = 12, 4, 4
	maxName, maxValue           = 255, 1<<16 - 1

	partitionType, partitionStart, partitionSize, signatureAt = 450, 454, 458, 510
	linuxPartition, signature                                 = 0x83, 0xaa55
)

// prefixes returns the prefixes of names by their index. A name with any other prefix cannot be stored.
func prefixes() []string {
	return []string{1: "user.", 2: "system.posix_acl_access", 3: "system.posix_acl_default", 4: "trusted.", 6: "security."}
}

func splitName(name string) (index int, rest string) {
	for i, prefix := range prefixes() {
		if rest, ok := strings.CutPrefix(name, prefix); ok && prefix != "" && strings.HasSuffix(prefix, ".") == (rest != "") {
			return i, rest
		}
	}
	return 0, ""
}

// Size returns the encoded size of an attribute in bytes, or 0 if it cannot be stored.
func Size(name, value string) int {
	index, rest := splitName(name)
	if index == 0 || len(name) > maxName || len(value) > maxValue || strings.ContainsRune(name, 0) {
		return 0
	}
	return (entrySize + len(rest) + len(value) + unit - 1) / unit * unit
}

// Encode returns what follows an inode with these attributes. Preconditions: each has a Size, and the sum is at most MaxBytes.
func Encode(attrs map[string]string) []byte {
	if len(attrs) == 0 {
		return nil
	}
	b := slices.Repeat([]byte{0}, headerSize)
	for _, name := range slices.Sorted(maps.Keys(attrs)) {
		index, rest := splitName(name)
		b = binary.LittleEndian.AppendUint16(append(b, byte(len(rest)), byte(index)), uint16(len(attrs[name]))) //nolint:gosec // see Size
		b = append(append(b, rest...), attrs[name]...)
		b = append(b, make([]byte, -len(b)&(unit-1))...)
	}
	return b
}

// Count returns the value of an inode's field for the result of Encode.
func Count(encoded []byte) uint16 {
	if len(encoded) == 0 {
		return 0
	}
	return uint16((len(encoded)-headerSize)/unit + 1) //nolint:gosec // see MaxBytes
}

// EncodedSize returns the length of the attributes that follow an inode of the first copy.
func EncodedSize(inode []byte) int {
	count := int(binary.LittleEndian.Uint16(inode[ReservedCountField:]))
	if count == 0 {
		return 0
	}
	return headerSize + (count-1)*unit
}

// Decode reverses Encode. It returns false for any other input.
func Decode(b []byte) (map[string]string, bool) {
	if len(b) == 0 {
		return nil, true
	}
	if len(b) <= headerSize || len(b) > headerSize+MaxBytes || len(b)%unit != 0 {
		return nil, false
	}
	attrs, known := map[string]string{}, prefixes()
	for b = b[headerSize:]; len(b) > 0; {
		valueAt, index := entrySize+int(b[0]), int(b[1])
		end := valueAt + int(binary.LittleEndian.Uint16(b[2:]))
		if end > len(b) || index >= len(known) || known[index] == "" {
			return nil, false
		}
		name, value := known[index]+string(b[entrySize:valueAt]), string(b[valueAt:end])
		if attrs[name] = value; Size(name, value) == 0 {
			return nil, false
		}
		b = b[Size(name, value):]
	}
	return attrs, true
}

// PutPartition records the range of the second copy and the data in an image's first sector. Both are multiples of SectorSize.
func PutPartition(sector []byte, offset, size int64) {
	sector[partitionType] = linuxPartition
	binary.LittleEndian.PutUint32(sector[partitionStart:], uint32(offset/SectorSize)) //nolint:gosec // an image is far below 2 TiB
	binary.LittleEndian.PutUint32(sector[partitionSize:], uint32(size/SectorSize))    //nolint:gosec // likewise
	binary.LittleEndian.PutUint16(sector[signatureAt:], signature)
}

// LinuxOffset returns the offset in bytes at which Linux should mount the image with this first sector. It is 0 if there is one copy.
func LinuxOffset(sector []byte) int64 {
	if len(sector) < SectorSize || binary.LittleEndian.Uint16(sector[signatureAt:]) != signature {
		return 0
	}
	return int64(binary.LittleEndian.Uint32(sector[partitionStart:])) * SectorSize
}
