package main

import (
	"errors"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// featureProbes report "ok" if the kernel has an optional feature. The host may lack one too, so its result is no reference.
func featureProbes() probes {
	exists := func(path string) func() { return func() { report(errorOf(os.Stat(path))) } }
	netlink := func(protocol int) func() {
		return func() { report(errorOf(unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW, protocol))) }
	}
	return probes{
		"nftables":     netlink(unix.NETLINK_NETFILTER),
		"sock-diag":    netlink(unix.NETLINK_SOCK_DIAG),
		"loop":         exists("/dev/loop-control"),
		"core-dumps":   exists("/proc/sys/kernel/core_uses_pid"),
		"fake-input":   func() { report(unix.IoctlSetPointerInt(ownTerminal(flags{}).replica, unix.TIOCSTI, 'a')) },
		"smaps-rollup": exists("/proc/self/smaps_rollup"),
		"landlock":     func() { report(call(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)) },
		"userfaultfd":  func() { report(call(unix.SYS_USERFAULTFD, 0, 0, 0)) },
		"fanotify":     func() { report(errorOf(unix.FanotifyInit(0, 0))) },
		"dnotify": func() {
			report(errorOf(unix.FcntlInt(uintptr(must(unix.Open(".", unix.O_RDONLY, 0))), unix.F_NOTIFY, 0)))
		},
		"fixed-addresses": func() { report(call(unix.SYS_PERSONALITY, 0x40000, 0, 0)) }, // ADDR_NO_RANDOMIZE
		"message-queues": func() {
			name := unsafe.Pointer(must(unix.BytePtrFromString("probe"))) //nolint:gosec // a C string
			fd, _, _ := unix.Syscall6(unix.SYS_MQ_OPEN, uintptr(name), unix.O_CREAT|unix.O_RDWR, 0o600, 0, 0, 0)
			report(errors.Join(call(unix.SYS_MQ_UNLINK, uintptr(name), 0, 0), call(unix.SYS_MQ_NOTIFY, fd, 0, 0)))
		},
		"watchpoints": func() { report(errorOf(setWatchpoint())) },
		"xattr":       func() { report(unix.Fsetxattr(create("f"), "user.a", []byte("b"), 0)) },
		"io-uring": func() {
			report(call(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(new([120]byte))), 0)) //nolint:gosec // struct io_uring_params
		},
		"ebpf": func() {
			array := [4]uint32{unix.BPF_MAP_TYPE_ARRAY, 4, 4, 1}
			report(call(unix.SYS_BPF, unix.BPF_MAP_CREATE, uintptr(unsafe.Pointer(&array)), unsafe.Sizeof(array))) //nolint:gosec // union bpf_attr
		},
		"perf": func() {
			report(errorOf(unix.PerfEventOpen(&unix.PerfEventAttr{Type: unix.PERF_TYPE_SOFTWARE}, 0, -1, -1, 0)))
		},
	}
}

func getRegisters(pid int, set uintptr) error {
	to := unix.Iovec{Base: &make([]byte, 8)[0], Len: 8}
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GETREGSET, uintptr(pid), set, uintptr(unsafe.Pointer(&to)), 0, 0); errno != 0 { //nolint:gosec // struct iovec
		return errno
	}
	return nil
}
