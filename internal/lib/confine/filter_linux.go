package confine

import (
	"fmt"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Filter is a seccomp allowlist. All other system calls fail with ENOSYS, which libraries take for an older kernel.
type Filter []rule

// rule allows a system call if the lower half of one argument, masked, has a value. A zero mask allows every call.
type rule struct{ call, arg, mask, value uint32 }

// Allow returns a filter that also allows some system calls.
func (f Filter) Allow(calls ...uint32) Filter {
	f = slices.Clone(f)
	for _, call := range calls {
		f = append(f, rule{call: call})
	}
	return f
}

// AllowWith returns a filter that also allows a system call if an argument, counted from 0, has one of the values.
func (f Filter) AllowWith(call, arg uint32, values ...uint32) Filter {
	f = slices.Clone(f)
	for _, value := range values {
		f = append(f, rule{call: call, arg: arg, mask: ^uint32(0), value: value})
	}
	return f
}

// Runtime allows what the runtimes of Go and C need, and I/O on open descriptors. The process can start threads, but no processes.
func Runtime() Filter {
	return Filter{{call: unix.SYS_CLONE, mask: unix.CLONE_THREAD, value: unix.CLONE_THREAD}}.Allow(
		unix.SYS_READ, unix.SYS_WRITE, unix.SYS_FUTEX, unix.SYS_EPOLL_PWAIT, unix.SYS_PREAD64, unix.SYS_PWRITE64, unix.SYS_READV, unix.SYS_WRITEV,
		unix.SYS_LSEEK, unix.SYS_FSTAT, unix.SYS_FCNTL, unix.SYS_CLOSE, unix.SYS_PPOLL, unix.SYS_EPOLL_CREATE1, unix.SYS_EPOLL_CTL, unix.SYS_EVENTFD2,
		unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_BRK,
		unix.SYS_RT_SIGACTION, unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGRETURN, unix.SYS_SIGALTSTACK, unix.SYS_TGKILL, unix.SYS_RESTART_SYSCALL,
		unix.SYS_CLOCK_GETTIME, unix.SYS_GETTIMEOFDAY, unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP, unix.SYS_SCHED_YIELD, unix.SYS_SCHED_GETAFFINITY,
		unix.SYS_GETPID, unix.SYS_GETTID, unix.SYS_GETRANDOM, unix.SYS_UNAME, unix.SYS_RSEQ, unix.SYS_SET_ROBUST_LIST, unix.SYS_EXIT, unix.SYS_EXIT_GROUP,
	).Allow(archRuntime()...)
}

// FileTool allows starting a dynamically linked program as another user, and what such a program needs to work on files. It cannot open
// sockets, mount, trace, or use user namespaces, io_uring, BPF or keyrings.
func FileTool() Filter {
	return append(Runtime(), rule{call: unix.SYS_CLONE, mask: unix.CLONE_NEWUSER}).Allow(
		// The start.
		unix.SYS_EXECVE, unix.SYS_SETSID, unix.SYS_SETGROUPS, unix.SYS_SETGID, unix.SYS_SETUID, unix.SYS_CHDIR, unix.SYS_DUP, unix.SYS_DUP3, unix.SYS_PIPE2,
		unix.SYS_PRLIMIT64, unix.SYS_WAIT4, unix.SYS_WAITID, unix.SYS_PIDFD_OPEN, unix.SYS_PIDFD_SEND_SIGNAL, unix.SYS_SET_TID_ADDRESS,
		// The C library and event loops.
		unix.SYS_GETUID, unix.SYS_GETEUID, unix.SYS_GETGID, unix.SYS_GETEGID, unix.SYS_GETRESUID, unix.SYS_GETRESGID, unix.SYS_GETRUSAGE, unix.SYS_SYSINFO,
		unix.SYS_PRCTL, unix.SYS_MREMAP, unix.SYS_MEMBARRIER, unix.SYS_SIGNALFD4, unix.SYS_RT_SIGSUSPEND, unix.SYS_CLOCK_GETRES, unix.SYS_UMASK,
		// Files.
		unix.SYS_OPENAT, unix.SYS_NEWFSTATAT, unix.SYS_STATX, unix.SYS_STATFS, unix.SYS_FSTATFS, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2,
		unix.SYS_READLINKAT, unix.SYS_GETCWD, unix.SYS_GETDENTS64, unix.SYS_PREADV, unix.SYS_PWRITEV, unix.SYS_PREADV2, unix.SYS_PWRITEV2,
		unix.SYS_FTRUNCATE, unix.SYS_FALLOCATE, unix.SYS_FADVISE64, unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_FLOCK, unix.SYS_IOCTL,
	).Allow(archFileTool()...)
}

// Install applies the filter to all threads of the process.
func (f Filter) Install() error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	return f.install(unix.SECCOMP_FILTER_FLAG_TSYNC)
}

// InstallOnThread applies the filter to the calling thread and its future children. The thread must stay locked until it exits.
func (f Filter) InstallOnThread() error { return f.install(0) }

func (f Filter) install(flags uintptr) error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	code := f.compile()
	program := unix.SockFprog{Len: uint16(len(code)), Filter: &code[0]} //nolint:gosec // a few hundred instructions

	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program))) //nolint:gosec // a system call's argument
	if errno != 0 {
		return fmt.Errorf("install seccomp filter: %w", errno)
	}
	if thread != 0 {
		return fmt.Errorf("install seccomp filter: thread %d has another filter", thread)
	}
	return nil
}

// compile returns the filter as classic BPF over a little-endian struct seccomp_data.
func (f Filter) compile() []unix.SockFilter {
	const (
		callOffset, archOffset, argsOffset = 0, 4, 16

		load    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		and     = unix.BPF_ALU | unix.BPF_AND | unix.BPF_K
		ifEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	)
	allow := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}
	deny := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)}
	code := []unix.SockFilter{{Code: load, K: archOffset}, {Code: ifEqual, K: auditArch, Jt: 1}, deny, {Code: load, K: callOffset}}
	for _, r := range f {
		if r.mask == 0 {
			code = append(code, unix.SockFilter{Code: ifEqual, K: r.call, Jf: 1}, allow)
			continue
		}
		code = append(code, []unix.SockFilter{
			{Code: ifEqual, K: r.call, Jf: 5},
			{Code: load, K: argsOffset + 8*r.arg},
			{Code: and, K: r.mask},
			{Code: ifEqual, K: r.value, Jf: 1},
			allow,
			{Code: load, K: callOffset},
		}...)
	}
	return append(code, deny)
}
