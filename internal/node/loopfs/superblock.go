package loopfs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// XFS logs a growth at once, but writes its superblock up to a minute later. After a crash in between, it checks the log against the old
// size, and refuses to mount. Linux 6.12 and later fail only after several growths.

// The ioctls FS_IOC_GETFSLABEL and FS_IOC_SETFSLABEL of linux/fs.h, and the size of their argument.
const (
	ioctlGetLabel, ioctlSetLabel = 0x81009431, 0x41009432
	labelBytes                   = 256
)

// writeSuperblock writes the superblock of the mounted image, by setting the label that it already has. A sync writes only the log, and a
// freeze would stall all guests.
func (s Disk) writeSuperblock() error {
	dir, err := os.Open(s.node)
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // read-only
	var label [labelBytes]byte
	for _, request := range []uintptr{ioctlGetLabel, ioctlSetLabel} {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), request, uintptr(unsafe.Pointer(&label))); errno != 0 { //nolint:gosec // x/sys lacks these ioctls
			return fmt.Errorf("write the superblock of %s: %w", s.image, errno)
		}
	}
	return nil
}

// superblock is the first sector of an image.
type superblock [loopBlock]byte

// The offsets of sb_dblocks, sb_agblocks, sb_agcount and sb_crc in struct xfs_dsb.
const blocksAt, groupBlocksAt, groupsAt, checksumAt = 8, 84, 88, 224

func (b *superblock) blocks() uint64      { return binary.BigEndian.Uint64(b[blocksAt:]) }
func (b *superblock) groupBlocks() uint64 { return uint64(binary.BigEndian.Uint32(b[groupBlocksAt:])) }

// withChecksum returns a copy that has the right checksum.
func (b *superblock) withChecksum() superblock {
	next := *b
	clear(next[checksumAt:][:crc32.Size])
	binary.LittleEndian.PutUint32(next[checksumAt:], crc32.Checksum(next[:], crc32.MakeTable(crc32.Castagnoli)))
	return next
}

// resized returns a copy for a file system of another size.
func (b *superblock) resized(blocks uint64) superblock {
	next := *b
	binary.BigEndian.PutUint64(next[blocksAt:], blocks)
	binary.BigEndian.PutUint32(next[groupsAt:], uint32((blocks-1)/b.groupBlocks()+1)) //nolint:gosec // a group has at least 16 MiB
	return next.withChecksum()
}

func (s Disk) readSuperblock() (b superblock, err error) {
	f, err := os.Open(s.image)
	if err != nil {
		return b, err
	}
	_, err = f.ReadAt(b[:], 0)
	return b, errors.Join(err, f.Close())
}

// replaceSuperblock changes the superblock of the unmounted image, unless XFS has changed it.
func (s Disk) replaceSuperblock(from, to *superblock) error {
	if now, err := s.readSuperblock(); err != nil || now != *from {
		return err
	}
	f, err := os.OpenFile(s.image, os.O_WRONLY|os.O_SYNC, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(to[:], 0)
	return errors.Join(err, f.Close())
}

// mountAfterCrash calls mount. If XFS refuses, and its file is larger than it knows, it lets the superblock claim the whole file while the
// log is replayed. The log then supplies the true size. Newer kernels refuse a log that lowers the number of allocation groups, so each
// further attempt claims one fewer. An image with other damage keeps its superblock.
func (s Disk) mountAfterCrash(ctx context.Context, mount func() error) error {
	refusal := mount()
	if !errors.Is(refusal, unix.EUCLEAN) {
		return refusal
	}
	size, _ := measure(s.image)
	for blocks := uint64(size / loopBlock); ; { //nolint:gosec // not negative
		found, err := s.readSuperblock()
		if err != nil || found != found.withChecksum() || found.groupBlocks() == 0 {
			return errors.Join(refusal, err)
		}
		if blocks <= found.blocks() {
			return mount() // a failed mount may have replayed the growth
		}
		claimed := found.resized(blocks)
		if err := s.replaceSuperblock(&found, &claimed); err != nil {
			return errors.Join(refusal, err)
		}
		if mount() == nil {
			break
		}
		if err := s.replaceSuperblock(&claimed, &found); err != nil {
			return errors.Join(refusal, err)
		}
		blocks = (blocks - 1) / found.groupBlocks() * found.groupBlocks()
	}
	s.log.InfoContext(ctx, "storage image recovered from a crash during its growth", slog.String("path", s.image))
	if err := s.close(ctx); err != nil { // the kernel has derived limits from the claimed size
		return err
	}
	return mount()
}
