// Probe runs as a container's first process, tries what its argument names, and writes the result to /out/result.
package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func main() {
	var lines []string
	for name, try := range map[string]map[string]func() error{"denied": denied(), "allowed": allowed()}[os.Args[1]] {
		lines = append(lines, fmt.Sprintf("%s: %v", name, try()))
	}
	switch os.Args[1] {
	case "sleep":
		time.Sleep(time.Hour)
	case "change":
		lines = append(lines, fmt.Sprint(change()))
	}
	awaitVolume()
	_ = os.WriteFile("/out/result.new", []byte(strings.Join(lines, "\n")), 0o644)
	_ = os.Rename("/out/result.new", "/out/result")
	time.Sleep(time.Hour)
}

// awaitVolume waits for /out, which the engine attaches after the first process has started.
func awaitVolume() {
	for {
		if table, _ := os.ReadFile("/proc/self/mountinfo"); strings.Contains(string(table), " /out ") {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func call(number uintptr, args ...uintptr) func() error {
	return func() error {
		args = append(args, 0, 0, 0)
		if _, _, errno := unix.Syscall(number, args[0], args[1], args[2]); errno != 0 {
			return errno
		}
		return nil
	}
}

func write(path, text string) func() error {
	return func() error { return os.WriteFile(path, []byte(text), 0o644) }
}

func changeLink(request uint, set func(*unix.Ifreq)) func() error {
	return func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
		if err != nil {
			panic(err)
		}
		r, _ := unix.NewIfreq("lo")
		set(r)
		return unix.IoctlIfreq(fd, request, r)
	}
}

func socket(family, kind, protocol int) func() error {
	return func() error { _, err := unix.Socket(family, kind, protocol); return err }
}

func denied() map[string]func() error {
	return map[string]func() error{
		"address change": changeLink(unix.SIOCSIFADDR, func(r *unix.Ifreq) { _ = r.SetInet4Addr([]byte{127, 0, 0, 9}) }),
		"link change":    changeLink(unix.SIOCSIFMTU, func(r *unix.Ifreq) { r.SetUint32(1400) }),
		"packet socket":  socket(unix.AF_PACKET, unix.SOCK_RAW, 0),
		"vsock":          socket(unix.AF_VSOCK, unix.SOCK_STREAM, 0),
		"mount_setattr":  call(unix.SYS_MOUNT_SETATTR), // would make a read-only volume writable
		"mount":          func() error { return unix.Mount("t", "/tmp", "tmpfs", 0, "") },
		"new mount API":  func() error { _, err := unix.Fsopen("tmpfs", 0); return err },
		"unmount":        func() error { return unix.Unmount("/proc/sys", 0) },
		"unshare":        call(unix.SYS_UNSHARE, unix.CLONE_NEWNS),
		"user namespace": func() error {
			cmd := exec.Command("/guest", "exit", "0")
			cmd.SysProcAttr = &unix.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER}
			return cmd.Run()
		},
		"mknod":    func() error { return unix.Mknod("/tmp/null", unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3))) },
		"dmesg":    func() error { _, err := unix.Klogctl(10, nil); return err },
		"bpf":      call(unix.SYS_BPF),
		"io_uring": call(unix.SYS_IO_URING_SETUP),
		"keyring":  call(unix.SYS_KEYCTL),
		"perf":     call(unix.SYS_PERF_EVENT_OPEN),
		"sysctl":   write("/proc/sys/kernel/domainname", "x"),
		"cgroup": func() error {
			if _, err := os.Stat("/sys/fs/cgroup/pids"); err == nil {
				return write("/sys/fs/cgroup/pids/pids.max", "max")()
			}
			return write("/sys/fs/cgroup/pids.max", "max")()
		},
	}
}

func allowed() map[string]func() error {
	equal := func(path, want string) func() error {
		return func() error {
			if raw, err := os.ReadFile(path); err != nil || strings.Join(strings.Fields(string(raw)), " ") != want {
				return fmt.Errorf("%s is %q, %v", path, raw, err)
			}
			return nil
		}
	}
	return map[string]func() error{
		"hostname": func() error { return unix.Sethostname([]byte("other")) },
		"port 80":  func() error { _, err := net.Listen("tcp", "127.0.0.1:80"); return err },
		"ping":     socket(unix.AF_INET, unix.SOCK_DGRAM, unix.IPPROTO_ICMP),
		"chown":    func() error { return os.Chown("/etc", 100000, 100000) },
		"setcap":   setcap,
		"rename":   func() error { return os.Rename("/replaced", "/renamed") },
		"terminal": func() error { _, err := os.Open("/dev/ptmx"); return err },
		"inotify":  equal("/proc/sys/user/max_inotify_instances", "1024"),
		"one CPU": func() error {
			if n := runtime.NumCPU(); n != 1 {
				return fmt.Errorf("%d CPUs", n)
			}
			return nil
		},
		"bounded /dev/shm": func() error {
			if err := os.WriteFile("/dev/shm/x", nil, 0o600); err != nil {
				return err
			}
			fd, _ := unix.Open("/dev/shm/x", unix.O_RDWR, 0)
			if err := unix.Fallocate(fd, 0, 0, 100<<20); err != unix.ENOSPC {
				return fmt.Errorf("allocating most of the memory: %v", err)
			}
			return nil
		},
	}
}

func setcap() error {
	const revision2, netRaw = 2, 1 << (unix.CAP_NET_RAW - 8)
	value := make([]byte, 20)
	value[3], value[5] = revision2, netRaw
	if err := os.WriteFile("/capable", []byte("x"), 0o755); err != nil {
		return err
	}
	return unix.Setxattr("/capable", "security.capability", value, 0)
}

// change makes one change of each kind that a layer records.
func change() error {
	for _, step := range []func() error{
		setcap,
		func() error { return os.Remove("/etc/gone") },
		func() error { return os.RemoveAll("/replaced") },
		func() error { return os.Mkdir("/replaced", 0o750) },
		write("/a", "text"),
		func() error { return os.Chown("/a", 1000, 100) },
		func() error { return os.Link("/a", "/b") },
		func() error { return os.Symlink("/etc/passwd", "/c") },
		func() error { return unix.Mkfifo("/fifo", 0o600) },
		func() error { _, err := net.Listen("unix", "/socket"); return err },
		write("/sparse", "start"),
		func() error { return os.Truncate("/sparse", 32<<20) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}
