package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// calls does what programs do whose system calls have to answer as Linux does.
func calls(cmd, arg string) string {
	switch cmd {
	case "longarg": // an argument that is longer than Linux takes
		return fmt.Sprint(exec.Command("/guest", strings.Repeat("x", 128<<10)).Run())
	case "secure": // asks, as somebody else, for an attribute that everybody may read
		other := exec.Command("/guest", "getxattr", arg)
		other.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1000, Gid: 1000}}
		out, err := other.CombinedOutput()
		if err != nil {
			return err.Error()
		}
		return string(out)
	case "pollclosed": // how: close or reset
		return fmt.Sprint(pollClosed(arg == "reset"))
	case "signal":
		out, err := exec.Command("/guest", "signal").CombinedOutput()
		return fmt.Sprint(string(out), " ", err)
	case "arp": // sender and target address
		sender, target, _ := strings.Cut(arg, " ")
		return fmt.Sprint(sendARP(net.ParseIP(sender).To4(), net.ParseIP(target).To4()))
	case "unshare": // runs a process in a new network namespace
		other := exec.Command("/guest", "exit", "0")
		other.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
		return fmt.Sprint(other.Run())
	case "fuse":
		return fmt.Sprint(useFuse())
	}
	return "unknown command"
}

// signalInit sends fatal signals to PID 1 with every system call that can send one.
func signalInit() error {
	pidfd, err := unix.PidfdOpen(1, 0)
	call := func(number uintptr, args ...uintptr) {
		args = append(args, 0, 0)
		if _, _, errno := unix.Syscall6(number, args[0], args[1], args[2], args[3], 0, 0); errno != 0 {
			err = errors.Join(err, fmt.Errorf("system call %d: %w", number, errno))
		}
	}
	for _, sig := range []unix.Signal{unix.SIGKILL, unix.SIGTERM, unix.SIGQUIT, unix.SIGSTOP} {
		queued = unix.Siginfo{Signo: int32(sig), Code: -1}
		info := uintptr(unsafe.Pointer(&queued))
		call(unix.SYS_KILL, 1, uintptr(sig))
		call(unix.SYS_TKILL, 1, uintptr(sig))
		call(unix.SYS_TGKILL, 1, 1, uintptr(sig))
		call(unix.SYS_RT_SIGQUEUEINFO, 1, uintptr(sig), info)
		call(unix.SYS_RT_TGSIGQUEUEINFO, 1, 1, uintptr(sig), info)
		call(unix.SYS_PIDFD_SEND_SIGNAL, uintptr(pidfd), uintptr(sig), info)
	}
	return err
}

// queued is global, so that its address stays valid as a uintptr.
var queued unix.Siginfo

func getxattr(path string) {
	buf := make([]byte, 64)
	n, err := syscall.Getxattr(path, "security.selinux", buf)
	if err != nil {
		fmt.Print(err)
		return
	}
	fmt.Printf("%s", buf[:n])
}

// useFuse mounts a file system that answers ENOSYS to all that a server may leave out, and does with its one file what cp and
// ls do.
func useFuse() error {
	dev, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer dev.Close()
	if err := os.MkdirAll("/mnt/fuse", 0o755); err != nil {
		return err
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,default_permissions", dev.Fd())
	if err := syscall.Mount("test", "/mnt/fuse", "fuse", 0, options); err != nil {
		return fmt.Errorf("mount: %w", err)
	}
	defer syscall.Unmount("/mnt/fuse", syscall.MNT_DETACH)
	go serveFuse(int(dev.Fd()))
	if err := uninterrupted(syncFuseFile); err != nil { // an interrupted close has released the descriptor, so all steps repeat
		return err
	}
	err = uninterrupted(func() error { _, err := syscall.Getxattr("/mnt/fuse/file", "user.name", nil); return err })
	if err != syscall.EOPNOTSUPP {
		return fmt.Errorf("getxattr: got %v, want %w", err, syscall.EOPNOTSUPP)
	}
	return nil
}

func syncFuseFile() error {
	fd, err := syscall.Open("/mnt/fuse/file", syscall.O_RDONLY, 0)
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	if err := uninterrupted(func() error { return syscall.Fsync(fd) }); err != nil {
		return fmt.Errorf("fsync: %w", err)
	}
	return os.NewSyscallError("close", syscall.Close(fd))
}

// uninterrupted repeats a call that a signal of Go's runtime cut off, which a file system in user space tells, on Linux too.
func uninterrupted(call func() error) error {
	for {
		if err := call(); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}

// What a kernel asks a FUSE server (linux/fuse.h).
const (
	fuseLookup, fuseForget, fuseGetattr = 1, 2, 3
	fuseOpen, fuseRelease, fuseInit     = 14, 18, 26
	fuseHeaderIn                        = 40
)

type fuseAttr struct {
	Ino, Size, Blocks, Atime, Mtime, Ctime       uint64
	AtimeNsec, MtimeNsec, CtimeNsec, Mode, Nlink uint32
	UID, GID, Rdev, BlockSize, Padding           uint32
}

// serveFuse answers until the mount is gone.
func serveFuse(fd int) {
	buf := make([]byte, 1<<20)
	file := fuseAttr{Ino: 2, Mode: syscall.S_IFREG | 0o644, Nlink: 1, BlockSize: 4096}
	for {
		n, err := syscall.Read(fd, buf)
		if err != nil || n < fuseHeaderIn {
			return
		}
		var body []any
		code := int32(0)
		switch binary.NativeEndian.Uint32(buf[4:]) {
		case fuseInit:
			body = []any{[2]uint32{7, 31}, [2]uint32{0, 0}, [2]uint16{16, 12}, uint32(4096), uint32(1), [9]uint32{}}
		case fuseGetattr:
			attr := file
			if binary.NativeEndian.Uint64(buf[16:]) == 1 {
				attr = fuseAttr{Ino: 1, Mode: syscall.S_IFDIR | 0o755, Nlink: 2, BlockSize: 4096}
			}
			body = []any{[2]uint64{60, 0}, attr}
		case fuseLookup:
			body = []any{[2]uint64{2, 1}, [3]uint64{60, 60, 0}, file}
		case fuseOpen:
			body = []any{[2]uint64{1, 0}}
		case fuseForget:
			continue
		case fuseRelease:
		default:
			code = -int32(syscall.ENOSYS)
		}
		var out bytes.Buffer
		for _, part := range body {
			_ = binary.Write(&out, binary.NativeEndian, part)
		}
		answer := binary.NativeEndian.AppendUint32(nil, uint32(16+out.Len()))
		answer = binary.NativeEndian.AppendUint32(answer, uint32(code))
		answer = append(append(answer, buf[8:16]...), out.Bytes()...)
		if _, err := syscall.Write(fd, answer); err != nil {
			return
		}
	}
}

// sendARP sends an ARP request from a packet socket.
func sendARP(sender, target []byte) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	mac := []byte{2, 0, 0, 0, 0, 1}
	return unix.Sendto(fd, slices.Concat([]byte{0, 1, 8, 0, 6, 4, 0, 1}, mac, sender, mac, target), 0, &unix.SockaddrLinklayer{Protocol: 0x0608, Ifindex: 1, Halen: 6})
}
