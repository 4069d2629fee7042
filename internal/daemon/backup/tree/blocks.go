package tree

import (
	"os"
	"sort"
	"unsafe"

	"golang.org/x/sys/unix"
)

// piece is a range of a file. If source is set, that file has the same blocks at sourceAt.
type piece struct {
	file, source         string
	at, length, sourceAt int64
}

// extent is struct fiemap_extent of linux/fiemap.h.
type extent struct {
	logical, physical, length int64
	_                         [2]uint64
	flags                     uint32
	_                         [3]uint32
}

// From linux/fiemap.h and linux/fs.h.
const (
	ioctlFiemap  = 0xc020660b
	fiemapSync   = 0x1
	extentLast   = 0x1
	extentShared = 0x2000
)

const (
	// minShared is the size below which a file is stored without a search for shared blocks.
	minShared = 64 << 10
	// regionBytes is the part of a disk that one entry of a blockIndex covers.
	regionBytes = 1 << 20
)

// sharedExtents returns, in order, the ranges of a file whose blocks other files have too. It returns none if the file system cannot tell.
func sharedExtents(f *os.File, size int64) (out []extent) {
	if size < minShared {
		return nil
	}
	for at := int64(0); at < size; {
		req := struct {
			start, length              int64
			flags, mapped, capacity, _ uint32
			extents                    [128]extent
		}{start: at, length: size - at, flags: fiemapSync}
		req.capacity = uint32(len(req.extents))
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), ioctlFiemap, uintptr(unsafe.Pointer(&req))); errno != 0 || req.mapped == 0 { //nolint:gosec // the kernel's layout
			return out
		}
		for _, e := range req.extents[:req.mapped] {
			if at = e.logical + e.length; e.flags&^extentLast == extentShared { // with another flag, the address may not identify the data
				out = append(out, e)
			}
		}
	}
	return out
}

// blockIndex has, for each region of the disk, the shared blocks that are in the archive.
type blockIndex map[int64][]stored

// stored is a piece with data, and its address on the disk.
type stored struct {
	piece
	physical int64
}

// split appends a range of data to a file's pieces. The parts that the archive already has refer to their source.
func (x blockIndex) split(pieces []piece, data piece, shared []extent) []piece {
	for at, end := data.at, data.at+data.length; at < end; {
		p := piece{file: data.file, at: at, length: min(end-at, maxPiece)}
		switch i := sort.Search(len(shared), func(i int) bool { return shared[i].logical+shared[i].length > at }); {
		case i == len(shared):
		case shared[i].logical > at:
			p.length = min(p.length, shared[i].logical-at)
		default:
			p.length = min(p.length, shared[i].logical+shared[i].length-at)
			p = x.find(p, shared[i].physical+at-shared[i].logical)
		}
		at += p.length
		if n := len(pieces) - 1; n >= 0 && pieces[n].continuesWith(p) {
			pieces[n].length += p.length
		} else {
			pieces = append(pieces, p)
		}
	}
	return pieces
}

func (p piece) continuesWith(next piece) bool {
	return p.at+p.length == next.at && p.source == next.source && p.length+next.length <= maxPiece && (p.source == "" || p.sourceAt+p.length == next.sourceAt)
}

// find shortens a piece to blocks that are either all in the archive, and sets its source, or all new, and records them.
func (x blockIndex) find(p piece, physical int64) piece {
	region := physical / regionBytes
	p.length = min(p.length, regionBytes-physical%regionBytes)
	for _, s := range x[region] {
		switch into := physical - s.physical; {
		case into < 0:
			p.length = min(p.length, -into)
		case into < s.length:
			p.source, p.sourceAt, p.length = s.file, s.at+into, min(p.length, s.length-into)
			return p
		}
	}
	x[region] = append(x[region], stored{p, physical})
	return p
}
