"""Selects how much of a template's shared memory a sandbox copies at a write.

gVisor copies the surrounding 2 MiB, but only one page of an executable mapping. Reference counts are all over the heap, so a first cell
copies either most of the heap, or a seventh of it in more than twice the time.
"""
import ctypes
import mmap

MIN_BYTES = 256 << 10

mprotect = ctypes.CDLL(None).mprotect
mprotect.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int


def copy_pages():
    """Selects single pages for the process's current data, and returns its ranges."""
    with open("/proc/self/maps", "rb") as maps:
        ranges = [[int(address, 16) for address in line.split()[0].split(b"-")] for line in maps if b" rw-p " in line]
    ranges = [(start, end - start) for start, end in ranges if end - start >= MIN_BYTES]
    for start, size in ranges:
        mprotect(start, size, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
    return ranges


def copy_chunks(ranges):
    """Reverses copy_pages."""
    for start, size in ranges:
        mprotect(start, size, mmap.PROT_READ | mmap.PROT_WRITE)
