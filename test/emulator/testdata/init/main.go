// Command init is the init process of the test VM. It mounts the disk and cgroups v2, runs the commands in /suite, and powers off. If the
// disk has no /suite, it executes the disk's /sbin/init instead.
//
// The kernel and init write to the console. The commands write to the device named by the kernel parameter "results". Each line of /suite
// has a name and then a command. The output of each command is followed by "== <name>: status <number>".
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	modules = "/modules" // named in load order, as in 00-name.ko
	disk    = "/dev/vda"
)

func main() {
	if filepath.Base(os.Args[0]) == "sleep" { // tests run this when they need an idle process
		for {
			_ = unix.Pause() // the runtime's own signals interrupt it
		}
	}
	if err := run(); err != nil {
		fmt.Println("init:", err)
	}
	unix.Sync()
	fmt.Println("init: power off:", unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF))
}

func run() error {
	if err := load(); err != nil {
		return err
	}
	if err := mountAll(); err != nil {
		return err
	}
	if _, err := os.Stat("/suite"); errors.Is(err, os.ErrNotExist) {
		return unix.Exec("/sbin/init", []string{"/sbin/init"}, []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"})
	}
	out, err := os.OpenFile(os.Getenv("results"), os.O_WRONLY, 0) // the kernel passes unknown parameters as environment variables
	if err != nil {
		return err
	}
	if err := plain(out); err != nil {
		return err
	}
	if err := loopback(); err != nil {
		return err
	}
	list, err := os.ReadFile("/suite")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(list)) {
		f := strings.Fields(line)
		begin := time.Now()
		status, err := execute(out, f[1:])
		if err != nil {
			return fmt.Errorf("run %s: %w", f[0], err)
		}
		fmt.Printf("init: %s took %v\n", f[0], time.Since(begin).Round(time.Millisecond))
		fmt.Fprintf(out, "\n== %s: status %d\n", f[0], status)
	}
	return nil
}

// load loads the kernel's modules.
func load() error {
	files, err := filepath.Glob(modules + "/*.ko")
	if err != nil {
		return err
	}
	for _, file := range files { // sorted
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		if err := unix.FinitModule(int(f.Fd()), "", 0); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("load %s: %w", file, err)
		}
		_ = f.Close()
	}
	return nil
}

// mountAll mounts the file systems and makes the disk the root. Sentries call pivot_root, which fails on an initramfs.
func mountAll() error {
	for _, m := range []struct{ source, dir, kind, options string }{
		{"dev", "/dev", "devtmpfs", ""},
		{disk, "/disk", "ext4", ""},
		{"dev", "/disk/dev", "devtmpfs", ""},
		{"proc", "/disk/proc", "proc", ""},
		{"sys", "/disk/sys", "sysfs", ""},
		{"cgroup", "/disk/sys/fs/cgroup", "cgroup2", "nsdelegate"},
		{"run", "/disk/run", "tmpfs", ""},
	} {
		if err := os.MkdirAll(m.dir, 0o755); err != nil {
			return err
		}
		err := unix.Mount(m.source, m.dir, m.kind, 0, m.options)
		for range 100 { // the disk takes a moment to appear
			if !errors.Is(err, unix.ENOENT) {
				break
			}
			<-time.After(20 * time.Millisecond)
			err = unix.Mount(m.source, m.dir, m.kind, 0, m.options)
		}
		if err != nil {
			return fmt.Errorf("mount %s: %w", m.dir, err)
		}
	}
	if err := os.Chdir("/disk"); err != nil {
		return err
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("make the disk the root: %w", err)
	}
	if err := unix.Chroot("."); err != nil {
		return err
	}
	return os.Chdir("/")
}

// loopback brings the loopback interface up.
func loopback() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }() // nothing was sent
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	lo.SetUint16(unix.IFF_UP)
	if err := unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, lo); err != nil {
		return fmt.Errorf("set up lo: %w", err)
	}
	return nil
}

// plain disables output processing on a serial port.
func plain(f *os.File) error {
	t, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	if err != nil {
		return err
	}
	t.Oflag &^= unix.OPOST
	return unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, t)
}

// execute runs a command and returns its exit status. Meanwhile, it reaps orphaned processes.
func execute(out *os.File, args []string) (int, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return 0, err
	}
	defer null.Close()
	p, err := os.StartProcess(args[0], args, &os.ProcAttr{
		Env:   []string{"PATH=/bin", "HOME=/", "TMPDIR=/tmp", "REQUIRE_HOSTS=1", "GVISOR_TEST_GUEST=/bin/guest"},
		Files: []*os.File{null, out, out},
	})
	if err != nil {
		return 0, err
	}
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 0, err
		case pid == p.Pid && ws.Signaled():
			return 128 + int(ws.Signal()), nil
		case pid == p.Pid:
			return ws.ExitStatus(), nil
		}
	}
}
