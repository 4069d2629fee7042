package vminit

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/erofsattr"
)

const (
	// initName is the name under which the kernel starts init, and controlName is the name of the control process.
	initName, controlName = "/init", "cloister-vm"

	line    = "/dev/ttyS1"
	modules = "/modules"
	image   = "/image"
	disk    = "/disk"
	root    = "/root"
)

// Called reports whether this process is a VM's init or control process.
func Called() bool {
	return os.Args[0] == initName && os.Getpid() == 1 || os.Args[0] == controlName
}

// Main runs the process. It returns an exit code only on failure.
func Main() int {
	run := start
	if os.Args[0] == controlName {
		run = serveRequests
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "cloister:", err) // goes to the console, whose last line the node reports
	}
	return 1
}

// start sets up the system and executes the guest's first process.
func start() error {
	if err := errors.Join(load(), mountAll()); err != nil {
		return err
	}
	l, err := openLine()
	if err != nil {
		return err
	}
	if err := l.send(Response{Ready: true}); err != nil {
		return err
	}
	o, err := l.receive()
	if err != nil {
		return err
	}
	program, err := find(&o)
	if err != nil {
		_ = l.send(Response{Error: err.Error(), NoProgram: true}) // returning stops the VM
		return err
	}
	if err := apply(&o); err != nil {
		_ = l.send(Response{Error: err.Error()}) // as above
		return err
	}
	keeper := exec.Cmd{Path: "/proc/self/exe", Args: []string{controlName}, ExtraFiles: []*os.File{l.file}, Stderr: os.Stderr}
	if err := keeper.Start(); err != nil {
		return fmt.Errorf("start the control process: %w", err)
	}
	if err := enter(); err != nil {
		return err
	}
	if err := l.send(Response{}); err != nil {
		return err
	}
	return fmt.Errorf("run %s: %w", program, syscall.Exec(program, o.Args, o.Env)) //nolint:gosec // the guest's command
}

// load loads the kernel modules, and deletes their files to free the memory.
func load() error {
	files, err := filepath.Glob(modules + "/*.ko")
	if err != nil {
		return err
	}
	for _, file := range files { // sorted
		f, err := os.Open(file) //nolint:gosec // from the initramfs
		if err != nil {
			return err
		}
		if err := unix.FinitModule(int(f.Fd()), "", 0); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("load %s: %w", file, err)
		}
		_ = f.Close() // read-only
	}
	return os.RemoveAll(modules)
}

type mount struct {
	source, dir, kind string
	flags             uintptr
	options           string
}

// mountAll mounts the writable overlay on the image, and the standard file systems.
func mountAll() error {
	const quiet = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	for _, m := range []mount{
		{"dev", "/dev", "devtmpfs", unix.MS_NOSUID, "mode=755"},
		{"proc", "/proc", "proc", quiet, ""},
		{"/dev/vda", image, "erofs", unix.MS_RDONLY, ""},
		{"/dev/vdb", disk, "ext4", unix.MS_NOATIME, "noinit_itable,discard"},
		{"root", root, "overlay", 0, "lowerdir=" + image + ",upperdir=" + disk + "/upper,workdir=" + disk + "/work"},
		{"dev", root + "/dev", "devtmpfs", unix.MS_NOSUID, "mode=755"},
		{"devpts", root + "/dev/pts", "devpts", unix.MS_NOSUID | unix.MS_NOEXEC, "gid=5,mode=620,ptmxmode=666"},
		{"shm", root + "/dev/shm", "tmpfs", unix.MS_NOSUID | unix.MS_NODEV, "mode=1777"},
		{"proc", root + "/proc", "proc", quiet, ""},
		{"sys", root + "/sys", "sysfs", quiet, ""},
		{"cgroup", root + "/sys/fs/cgroup", "cgroup2", quiet, "nsdelegate"},
	} {
		if m.kind == "erofs" {
			m.source = imageDevice(m.source)
		}
		if m.kind == "overlay" {
			if err := errors.Join(makeDir(disk+"/upper"), makeDir(disk+"/work")); err != nil {
				return err
			}
		}
		if err := m.make(); err != nil {
			return fmt.Errorf("mount %s at %s: %w", m.source, m.dir, err)
		}
	}
	for name, to := range map[string]string{"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2"} {
		if err := os.Symlink(to, root+"/dev/"+name); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	// /usr/local/bin is sticky, so Linux would let only their owner follow the links that npm creates there.
	if err := os.WriteFile("/proc/sys/fs/protected_symlinks", []byte("0"), 0); err != nil {
		return err
	}
	// Always overcommit, so that a process that uses too much is OOM-killed instead of failing to allocate.
	return os.WriteFile("/proc/sys/vm/overcommit_memory", []byte("1"), 0)
}

func makeDir(path string) error {
	err := os.MkdirAll(path, 0o755) //nolint:gosec // every user must traverse it
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	return err
}

// devicePause and deviceTries control the retries for disks, which take a moment to appear.
const (
	devicePause = 5 * time.Millisecond
	deviceTries = 1000
)

// imageDevice returns the partition that has the image's extended attributes, or else the disk itself.
func imageDevice(disk string) string {
	sector := make([]byte, erofsattr.SectorSize)
	for range deviceTries {
		f, err := os.Open(disk) //nolint:gosec // a constant
		if err == nil {
			_, _ = f.Read(sector) // the mount reports an error
			_ = f.Close()
			break
		}
		<-time.After(devicePause)
	}
	if erofsattr.LinuxOffset(sector) > 0 {
		return disk + "1"
	}
	return disk
}

func (m *mount) make() error {
	if err := makeDir(m.dir); err != nil {
		return err
	}
	tick := time.NewTicker(devicePause)
	defer tick.Stop()
	for try := 0; ; try++ {
		err := unix.Mount(m.source, m.dir, m.kind, m.flags, m.options)
		if !errors.Is(err, unix.ENOENT) || !strings.HasPrefix(m.source, "/dev/") || try == deviceTries {
			return err
		}
		<-tick.C
	}
}

// enter switches to the guest's root, raises the open file limit and detaches from the console.
func enter() error {
	if err := os.Chdir(root); err != nil {
		return err
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("move the image to /: %w", err)
	}
	if err := unix.Chroot("."); err != nil {
		return fmt.Errorf("chroot into the image: %w", err)
	}
	const files = 1 << 20
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: files, Max: files}); err != nil {
		return fmt.Errorf("raise the open file limit: %w", err)
	}
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	for fd := range 3 {
		if err := unix.Dup3(int(null.Fd()), fd, 0); err != nil {
			return fmt.Errorf("detach from the console: %w", err)
		}
	}
	return os.Chdir("/")
}

// find returns the path of the first process's executable.
func find(o *Request) (string, error) {
	if len(o.Args) == 0 {
		return "", errors.New("the first request has no command")
	}
	dirs := []string{""}
	if !strings.Contains(o.Args[0], "/") {
		for _, kv := range o.Env {
			if path, ok := strings.CutPrefix(kv, "PATH="); ok {
				dirs = filepath.SplitList(path)
			}
		}
	}
	for _, dir := range dirs {
		path := filepath.Join("/", dir, o.Args[0])
		if isExecutable(path) {
			return path, nil
		}
	}
	return "", fmt.Errorf("executable %s not found in the image", o.Args[0])
}

// isExecutable reports whether a path, resolved in the guest's root, is an executable file.
func isExecutable(path string) bool {
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT}
	dir, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(dir) }() // only a path
	fd, err := unix.Openat2(dir, path, &how)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }() // only a path
	var st unix.Stat_t
	return unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && st.Mode&0o111 != 0
}
