package erofs

import (
	"context"
	"encoding/binary"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/erofsattr"
)

// The sizes and constants of the on-disk format: https://docs.kernel.org/filesystems/erofs.html and the kernel's
// fs/erofs/erofs_fs.h.
const (
	blockBits  = 12
	blockSize  = 1 << blockBits
	slotBits   = 5
	slotSize   = 1 << slotBits
	superStart = 1024
	superSize  = 128
	inodeSize  = erofsattr.InodeSize
	direntSize = 12

	magic            = 0xe0f5e1e2
	featureChecksum  = 1 << 0
	featureMtime     = 1 << 1
	formatPlain      = 0<<1 | 1
	formatInline     = 2<<1 | 1
	maxSymlinkTarget = blockSize - 1
)

// inode is a node and its location in the image.
type inode struct {
	node   *tree.Node
	parent *inode
	number uint32
	links  uint32
	// nid is the inode's offset from the start of the image, in slots.
	nid uint64
	// size is the length of the data. The last inline bytes follow the inode, and the rest is in blocks.
	size   int64
	inline int
	// xattrs follow the inode.
	xattrs []byte
	// block is the first data block.
	block uint32
	// parts are the blocks of a directory, as ranges of its entries.
	parts   []dirBlock
	entries []dirEntry
}

// dirEntry is one entry of a directory.
type dirEntry struct {
	name string
	ino  *inode
}

// dirBlock is a range of entries that fit in one block, and their size in bytes.
type dirBlock struct {
	from, to int
	used     int
}

// layout is the complete plan of an image. The writer only follows it.
type layout struct {
	// inodes are in image order: depth first, with names in byte order.
	inodes []*inode
	// metaEnd is the byte offset of the end of the inodes. Data starts at the next block.
	metaEnd int64
	blocks  int64
	// copyBlock is where the second copy of the superblock and the inodes starts, or 0. See package erofsattr.
	copyBlock int64
}

// planner builds a layout.
type planner struct {
	layout
	seen map[*tree.Node]*inode
}

// plan assigns the location of every inode and data block.
func plan(ctx context.Context, root *tree.Node) (*layout, error) {
	p := planner{seen: map[*tree.Node]*inode{}}
	p.metaEnd = superStart + superSize
	top := p.collect(root, nil)
	top.parent = top
	for _, ino := range p.inodes {
		if err := ctx.Err(); err != nil {
			return nil, context.Cause(ctx)
		}
		if err := p.placeInode(ino); err != nil {
			return nil, err
		}
	}
	if err := p.placeBlocks(); err != nil {
		return nil, err
	}
	return &p.layout, nil
}

func (p *planner) collect(n *tree.Node, parent *inode) *inode {
	ino := &inode{node: n, parent: parent, number: uint32(len(p.inodes) + 1), links: 1} //nolint:gosec // bounded by the tree's limit
	p.seen[n] = ino
	p.inodes = append(p.inodes, ino)
	if !n.IsDir() {
		return ino
	}
	ino.links = 2
	names := n.Names()
	ino.entries = make([]dirEntry, 0, len(names)+2)
	ino.entries = append(ino.entries, dirEntry{".", ino}, dirEntry{"..", parent})
	for _, name := range names {
		child := n.Child(name)
		to, again := p.seen[child]
		switch {
		case again:
			to.links++
		case child.IsDir():
			ino.links++
			to = p.collect(child, ino)
		default:
			to = p.collect(child, ino)
		}
		ino.entries = append(ino.entries, dirEntry{name, to})
	}
	if parent == nil {
		ino.entries[1].ino = ino
	}
	slices.SortFunc(ino.entries, func(a, b dirEntry) int {
		switch {
		case a.name < b.name:
			return -1
		case a.name > b.name:
			return 1
		}
		return 0
	})
	return ino
}

// placeInode assigns an inode's slot. Directories and symbolic links store the tail of their data inline, which saves a block. Regular
// files do not, because gVisor maps them from the image and needs them block-aligned.
func (p *planner) placeInode(ino *inode) error {
	ino.size = ino.node.Size()
	tail := 0
	switch ino.node.Type() {
	case unix.S_IFDIR:
		ino.parts = pack(ino.entries)
		last := ino.parts[len(ino.parts)-1].used
		ino.size = int64(len(ino.parts)-1)*blockSize + int64(last)
		tail = last
	case unix.S_IFLNK:
		if ino.size > maxSymlinkTarget {
			return errdefs.Invalidf("symbolic link target of %d bytes; at most %d are allowed", ino.size, maxSymlinkTarget)
		}
		tail = int(ino.size)
	}
	if ino.xattrs = erofsattr.Encode(ino.node.Xattrs); ino.xattrs == nil && tail+inodeSize <= blockSize {
		ino.inline = tail
	}
	at := align(p.metaEnd, slotSize)
	if need := int64(inodeSize + ino.inline); ino.inline > 0 && at%blockSize+need > blockSize {
		at = align(at, blockSize)
	}
	ino.nid = uint64(at) >> slotBits //nolint:gosec // never negative
	p.metaEnd = at + inodeSize + int64(ino.inline+len(ino.xattrs))
	return nil
}

// placeBlocks assigns the data blocks: first those of directories and links, near the inodes, then those of files.
func (p *planner) placeBlocks() error {
	next := align(p.metaEnd, blockSize) >> blockBits
	if slices.ContainsFunc(p.inodes, func(ino *inode) bool { return ino.xattrs != nil }) {
		p.copyBlock, next = next, 2*next
	}
	for _, files := range []bool{false, true} {
		for _, ino := range p.inodes {
			rest := ino.size - int64(ino.inline)
			if rest == 0 || files != (ino.node.Type() == unix.S_IFREG) {
				continue
			}
			if count := align(rest, blockSize) >> blockBits; next > math.MaxUint32-count {
				return errdefs.Invalidf("the image needs more than %d blocks of %d bytes", uint32(math.MaxUint32), blockSize)
			} else { //nolint:revive // count belongs to the check
				ino.block = uint32(next) //nolint:gosec // checked above
				next += count
			}
		}
	}
	p.blocks = next
	return nil
}

// pack distributes entries over blocks. An entry and its name are always in the same block.
func pack(kids []dirEntry) []dirBlock {
	var parts []dirBlock
	cur := dirBlock{}
	for i, k := range kids {
		need := direntSize + len(k.name)
		if cur.used+need > blockSize {
			cur.to = i
			parts = append(parts, cur)
			cur = dirBlock{from: i}
		}
		cur.used += need
	}
	cur.to = len(kids)
	return append(parts, cur)
}

// appendDirBlock appends a directory block: the entries, then the names.
func appendDirBlock(b []byte, ino *inode, part dirBlock) []byte {
	kids := ino.entries[part.from:part.to]
	nameAt := len(kids) * direntSize
	for _, k := range kids {
		b = binary.LittleEndian.AppendUint64(b, k.ino.nid)
		b = binary.LittleEndian.AppendUint16(b, uint16(nameAt)) //nolint:gosec // within a block
		b = append(b, fileType(k.ino.node), 0)
		nameAt += len(k.name)
	}
	for _, k := range kids {
		b = append(b, k.name...)
	}
	return b
}

func fileType(n *tree.Node) byte {
	switch n.Type() {
	case unix.S_IFREG:
		return 1
	case unix.S_IFDIR:
		return 2
	case unix.S_IFCHR:
		return 3
	case unix.S_IFBLK:
		return 4
	case unix.S_IFIFO:
		return 5
	case unix.S_IFSOCK:
		return 6
	case unix.S_IFLNK:
		return 7
	default:
		return 0
	}
}

func align(n, to int64) int64 { return (n + to - 1) &^ (to - 1) }
