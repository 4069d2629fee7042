package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// hoard acquires one kind of resource until that fails, and releases nothing.
func hoard(kind string) error {
	step := hoarders[kind]
	for i := 0; ; i++ {
		if err := step(i); err != nil {
			return err
		}
	}
}

var hoardData = make([]byte, 1<<20)

const privateMemory = unix.MAP_PRIVATE | unix.MAP_ANONYMOUS

var hoarders = map[string]func(i int) error{
	"shm": func(int) error {
		id, err := unix.SysvShmGet(unix.IPC_PRIVATE, 2<<20, 0o600)
		if err != nil {
			return err
		}
		b, err := unix.SysvShmAttach(id, 0, 0)
		if err != nil {
			return err
		}
		clear(b)
		return unix.SysvShmDetach(b)
	},
	"messages": func(int) error {
		id, err := raw(unix.SYS_MSGGET, unix.IPC_PRIVATE, 0o600)
		for hoardData[0] = 1; err == nil; { // the first field is the type
			_, err = raw(unix.SYS_MSGSND, id, pointerTo(hoardData), 8<<10, unix.IPC_NOWAIT)
		}
		return unlessFull(err)
	},
	"semaphores": func(int) error {
		_, err := raw(unix.SYS_SEMGET, unix.IPC_PRIVATE, 32000, 0o600)
		return err
	},
	"timers": func(int) error {
		_, err := raw(unix.SYS_TIMER_CREATE, unix.CLOCK_MONOTONIC, 0, pointerTo(hoardData))
		return err
	},
	"memfd": func(int) error {
		fd, err := unix.MemfdCreate("hoard", 0)
		if err == nil {
			_, err = unix.Write(fd, hoardData)
		}
		return err
	},
	"pipes": func(int) error {
		var p [2]int
		if err := unix.Pipe2(p[:], unix.O_NONBLOCK); err != nil {
			return err
		}
		return fillBuffer(p[1])
	},
	"sockets": func(int) error {
		p, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}
		return fillBuffer(p[1])
	},
	"descriptors": func(int) error {
		_, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
		return err
	},
	"mappings": func(i int) error { // neighbors differ, so that they do not merge
		_, err := raw(unix.SYS_MMAP, 0, 4096, uintptr(i%2*unix.PROT_READ), privateMemory)
		return err
	},
	"threads": func(int) error {
		debug.SetMaxThreads(1 << 20)
		started := make(chan struct{})
		go func() {
			runtime.LockOSThread()
			close(started)
			select {}
		}()
		<-started
		return nil
	},
	"processes": func(int) error { return forkUntilExit() },
	"exempt": func(i int) (err error) {
		if i == 0 {
			err = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
		}
		kept = append(kept, alloc("1048576"))
		return err
	},
	"mincore": func(int) error {
		const size = 1 << 44
		at, err := raw(unix.SYS_MMAP, 0, size, unix.PROT_NONE, privateMemory)
		if err == nil {
			_, err = raw(unix.SYS_MINCORE, at, size, pointerTo(hoardData))
		}
		return err
	},
	"high-descriptor": func(i int) error {
		const limit = 1<<31 - 1
		return errors.Join(unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: limit}), unix.Dup3(1, limit-1-i, 0))
	},
}

func pointerTo(b []byte) uintptr { return uintptr(unsafe.Pointer(&b[0])) }

func raw(call uintptr, args ...uintptr) (uintptr, error) {
	var a [6]uintptr
	copy(a[:], args)
	result, _, errno := unix.Syscall6(call, a[0], a[1], a[2], a[3], a[4], a[5])
	if errno != 0 {
		return 0, errno
	}
	return result, nil
}

func fillBuffer(fd int) (err error) {
	for err == nil {
		_, err = unix.Write(fd, hoardData)
	}
	return unlessFull(err)
}

func unlessFull(err error) error {
	if errors.Is(err, unix.EAGAIN) {
		return nil
	}
	return err
}

// forkUntilExit forks a process that sleeps until its parent exits.
func forkUntilExit() error {
	runtime.LockOSThread()
	pid, _, errno := syscall.RawSyscall(unix.SYS_CLONE, uintptr(unix.SIGCHLD), 0, 0)
	if errno != 0 {
		return errno
	}
	for pid == 0 {
		_, _, _ = syscall.RawSyscall(unix.SYS_CLOSE_RANGE, 0, 2, 0) // nothing must wait for its output
		_, _, _ = syscall.RawSyscall(unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0)
		_, _, _ = syscall.RawSyscall6(unix.SYS_PPOLL, 0, 0, 0, 0, 0, 0)
	}
	return nil
}

// hoardBeside runs hoard in another process, beside one that uses more memory of its own. It reports how both ended.
func hoardBeside(kind string) string {
	bystander := exec.Command("/guest", "bystander")
	ready, err := bystander.StdoutPipe()
	if err := errors.Join(err, bystander.Start()); err != nil {
		return err.Error()
	}
	_, _ = ready.Read(make([]byte, 1))
	out, err := exec.Command("/guest", "hoard", kind).Output()
	if err != nil {
		out = []byte(err.Error())
	}
	_ = bystander.Process.Signal(unix.SIGTERM)
	return fmt.Sprintf("%s; bystander %v", out, bystander.Wait())
}
