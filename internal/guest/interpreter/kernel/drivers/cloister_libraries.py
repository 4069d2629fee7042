"""Replaces the mappings of small shared libraries with anonymous copies, which a template's sandboxes still share.

gVisor restores about a hundred objects for each mapped file. For pandas and matplotlib, that is a third of the kernel's state.
"""
import ctypes
import gc
import mmap
import re
from ctypes import c_int, c_size_t, c_void_p

MAX_BYTES = 1 << 20
RUNNING = re.compile(rb"/(ld-|libc\.|libffi|libpython|_ctypes)")  # Their data changes during a copy.
MOVE_TO_ADDRESS = 3  # MREMAP_MAYMOVE | MREMAP_FIXED
FAILED = c_void_p(-1).value

libc = ctypes.CDLL(None)
libc.mmap.argtypes = c_void_p, c_size_t, c_int, c_int, c_int, c_size_t
libc.mremap.argtypes = c_void_p, c_size_t, c_size_t, c_int, c_void_p
libc.mprotect.argtypes = c_void_p, c_size_t, c_int
libc.mmap.restype = libc.mremap.restype = c_void_p


def small_libraries():
    """Yields the start, the start of the data, and the end of each small library with the usual layout."""
    files = {}
    with open("/proc/self/maps", "rb") as maps:
        for start, end, mode, path in re.findall(rb"(?m)^(\w+)-(\w+) (\S+) .*? (/.*\.so[.\d]*)$", maps.read()):
            files.setdefault(path, []).append((int(start, 16), int(end, 16), mode))
    for path, mappings in files.items():
        starts, ends, modes = zip(*mappings)
        usual = starts[1:] == ends[:-1] and re.fullmatch(rb"(r-[-x]p)+rw-p", b"".join(modes))
        if usual and ends[-1] - starts[0] <= MAX_BYTES and not RUNNING.search(path):
            yield starts[0], starts[-1], ends[-1]


def replace(start, end, protection):
    size = end - start
    copy = libc.mmap(None, size, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)
    if copy == FAILED:
        raise MemoryError
    ctypes.memmove(copy, start, size)
    if libc.mprotect(copy, size, protection) or libc.mremap(copy, size, size, MOVE_TO_ADDRESS, start) == FAILED:
        raise OSError("cannot replace the mapping of a library")


def detach_from_files():
    gc.disable()  # A collection could run a library's code between its copy and its replacement.
    try:
        for start, data, end in small_libraries():
            replace(start, data, mmap.PROT_READ | mmap.PROT_EXEC)
            replace(data, end, mmap.PROT_READ | mmap.PROT_WRITE)
    finally:
        gc.enable()
