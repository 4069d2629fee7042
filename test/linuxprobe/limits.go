package main

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

func limit(resource int, n uint64) { check(unix.Setrlimit(resource, &unix.Rlimit{Cur: n, Max: n})) }

func allocate(size, protection int) ([]byte, error) {
	return unix.Mmap(-1, 0, size, protection, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
}

func limitProbes() probes {
	const writable = unix.PROT_READ | unix.PROT_WRITE
	return probes{
		"data": func() {
			limit(unix.RLIMIT_DATA, 1<<30)
			report(errorOf(allocate(1<<20, writable)), errorOf(allocate(1<<30, writable)), errorOf(allocate(1<<30, unix.PROT_NONE)))
		},
		"address-space": func() {
			limit(unix.RLIMIT_AS, 1<<36)
			report(errorOf(allocate(1<<20, unix.PROT_NONE)), errorOf(allocate(1<<36, unix.PROT_NONE)))
		},
		"file-size": func() {
			fd, got := create("f"), catch(unix.SIGXFSZ)
			limit(unix.RLIMIT_FSIZE, 6)
			report(unix.Write(fd, []byte("more")))
			report(errorOf(unix.Write(fd, []byte("more"))), unix.Ftruncate(fd, 7), <-got)
		},
		"open-files": func() {
			limit(unix.RLIMIT_NOFILE, 100)
			report(unix.Dup3(0, 99, 0), unix.Dup3(0, 100, 0), errorOf(unix.FcntlInt(0, unix.F_DUPFD, 99)))
		},
		"processes": limitProcesses("( (:); exit $? )"), "changed-user": limitProcesses("(:)"),
		"cpu": func() { report(shell(attributes{}, 0, "trap 'exit 3' XCPU; ulimit -S -t 1; while :; do :; done")) },
		"raise": func() {
			limit(unix.RLIMIT_NOFILE, 100)
			check(unix.Setuid(1234))
			report(unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: 101}), unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 2, Max: 1}))
		},
		"others": func() {
			for _, resource := range []int{unix.RLIMIT_CORE, unix.RLIMIT_MEMLOCK, unix.RLIMIT_LOCKS, unix.RLIMIT_MSGQUEUE, unix.RLIMIT_NICE, unix.RLIMIT_RTPRIO} {
				report(unix.Setrlimit(resource, &unix.Rlimit{}))
			}
		},
		"negative-pid": func() { report(unix.Prlimit(-1, unix.RLIMIT_AS, nil, new(unix.Rlimit))) },
		"scheduler": func() {
			report(call(unix.SYS_SCHED_GET_PRIORITY_MIN, 99, 0, 0), call(unix.SYS_SCHED_SETPARAM, 0, 0, 0), call(unix.SYS_SCHED_RR_GET_INTERVAL, 0, 0, 0))
			highest, _, _ := unix.Syscall(unix.SYS_SCHED_GET_PRIORITY_MAX, unix.SCHED_FIFO, 0, 0)
			report(highest, call(unix.SYS_SCHED_SETPARAM, 0, uintptr(unsafe.Pointer(new(int32))), 0)) //nolint:gosec // struct sched_param
		},
		"nice": func() {
			check(unix.Setpriority(unix.PRIO_PROCESS, os.Getpid(), 19))
			report(statOf(os.Getpid())[statNice])
		},
	}
}

// limitProcesses reports whether a script succeeds for a user who may have one process.
func limitProcesses(script string) func() {
	return func() {
		user := attributes{Credential: &syscall.Credential{Uid: 54321}}
		report(shell(user, 0, "ulimit -p 1 || ulimit -u 1; "+script+"; exit $?") == "exit 0")
	}
}
