package platformfilter

import (
	"encoding/binary"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// redirect replaces the first instruction of the arm64 function at from with a branch to the function at to.
//
// It swaps in a modified copy of the page, so that no page is both writable and executable, and other threads can run meanwhile. The kernel
// synchronizes the instruction cache when the copy becomes executable.
func redirect(from, to unsafe.Pointer) error {
	instruction, err := branch(int(uintptr(to) - uintptr(from))) //nolint:gosec // a signed distance
	if err != nil {
		return err
	}
	size := uintptr(os.Getpagesize()) //nolint:gosec // positive
	offset := uintptr(from) % size
	page := unsafe.Add(from, -offset) //nolint:gosec // within the program's code
	copied, err := unix.MmapPtr(-1, 0, nil, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	code := unsafe.Slice((*byte)(copied), size)   //nolint:gosec // one page
	copy(code, unsafe.Slice((*byte)(page), size)) //nolint:gosec // likewise
	binary.LittleEndian.PutUint32(code[offset:], instruction)
	if err := unix.Mprotect(code, unix.PROT_READ|unix.PROT_EXEC); err != nil {
		return os.NewSyscallError("mprotect", err)
	}
	_, err = unix.MremapPtr(copied, size, page, size, unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED)
	return os.NewSyscallError("mremap", err)
}

// branch encodes the instruction B, whose operand is a signed 26-bit count of instructions.
func branch(distance int) (uint32, error) {
	const opcode, operand, reach = 0x14000000, 1<<26 - 1, 128 << 20
	if distance < -reach || distance >= reach {
		return 0, fmt.Errorf("a branch cannot span %d bytes", distance)
	}
	return opcode | uint32(distance/4&operand), nil
}
