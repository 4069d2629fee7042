package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"
)

// disk mounts a new file system without reserved blocks on the host's data directory. Call it before the first start. The file system is
// deleted with the host.
func (m *Machine) disk(size string) {
	m.lab.tb.Helper()
	mountDisk(m.lab.tb, m.Dir, m.DataDir(), size, m.lab.xfs)
}

// serverHost adds a host for a server.
func (c *Cluster) serverHost(name string) *Machine {
	c.tb.Helper()
	m := c.Lab.Machine(name)
	if c.serversInMemory {
		if err := errors.Join(os.MkdirAll(m.DataDir(), 0o700), command("mount", "-t", "tmpfs", "-o", "size=16g,mode=700", "tmpfs", m.DataDir())); err != nil {
			c.tb.Fatal(err)
		}
	}
	return m
}

// UseDisk puts the data directory on a new, sparse ext4 file system. Call it before the first start.
func (d *Daemon) UseDisk(size string) {
	d.tb.Helper()
	mountDisk(d.tb, d.Dir, d.DataDir(), size, false)
}

func mountDisk(tb testing.TB, dir, at, size string, xfs bool) {
	tb.Helper()
	image := filepath.Join(dir, "disk.img")
	err := os.MkdirAll(at, 0o700)
	format, options := []string{"mkfs.ext4", "-q", "-F", "-m", "0", image}, "loop,noinit_itable"
	if xfs {
		format, options = []string{"mkfs.xfs", "-q", "-f", image}, "loop"
	}
	for _, args := range [][]string{{"truncate", "-s", size, image}, format, {"mount", "-o", options, image, at}} {
		if err == nil {
			err = command(args...)
		}
	}
	if err != nil {
		tb.Fatalf("create a disk for %s: %v", at, err)
	}
}

func command(args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil { //nolint:gosec // our own commands
		return fmt.Errorf("%v: %w: %s", args, err, out)
	}
	return nil
}

// unmount unmounts a host's data directory if it is a mount point.
func unmount(tb testing.TB, data string) {
	tb.Helper()
	var own, above syscall.Stat_t
	if syscall.Stat(data, &own) != nil || syscall.Stat(filepath.Dir(data), &above) != nil || own.Dev == above.Dev {
		return
	}
	if err := command("umount", "-l", data); err != nil {
		tb.Error(err)
	}
}

// filler returns the path of the file that Fill creates.
func (m *Machine) filler() string { return filepath.Join(m.DataDir(), "filler") }

// Fill uses up all free space on the host's disk. The host must have its own disk.
func (m *Machine) Fill() error {
	f, err := os.Create(m.filler())
	if err != nil {
		return fmt.Errorf("fill the disk of %s: %w", m.Name, err)
	}
	var stat syscall.Statfs_t
	if err = syscall.Fstatfs(int(f.Fd()), &stat); err == nil { // file descriptors fit in an int
		const slack = 8 << 20                                                                       // for the file's metadata
		err = syscall.Fallocate(int(f.Fd()), 0, 0, max(1<<20, int64(stat.Bavail)*stat.Bsize-slack)) //nolint:gosec // no disk has 2^63 bytes
	}
	if err == nil || errors.Is(err, syscall.ENOSPC) {
		_, err = f.Seek(0, 2)
	}
	for size := 1 << 20; size >= 512; size /= 2 {
		for err == nil {
			_, err = f.Write(make([]byte, size))
		}
		if errors.Is(err, syscall.ENOSPC) {
			err = nil
		}
	}
	_ = f.Sync() // an error is expected on a full disk
	if closed := f.Close(); err == nil && !errors.Is(closed, syscall.ENOSPC) {
		err = closed
	}
	if err != nil {
		return fmt.Errorf("fill the disk of %s: %w", m.Name, err)
	}
	return nil
}

// FillExcept is like Fill, but leaves some bytes free.
func (m *Machine) FillExcept(bytes int64) error {
	var stat syscall.Statfs_t
	if err := syscall.Statfs(m.DataDir(), &stat); err != nil {
		return fmt.Errorf("fill the disk of %s: %w", m.Name, err)
	}
	return command("fallocate", "-l", strconv.FormatInt(int64(stat.Bavail)*stat.Bsize-bytes, 10), m.filler()) //nolint:gosec // no disk has 2^63 bytes
}

// Free undoes Fill.
func (m *Machine) Free() error {
	if err := os.Remove(m.filler()); err != nil {
		return fmt.Errorf("free the disk of %s: %w", m.Name, err)
	}
	return nil
}

// StallDisk blocks every write to the host's disk until resume is called. The host must have its own disk.
func (m *Machine) StallDisk() (resume func()) {
	tb := m.lab.tb
	tb.Helper()
	if err := command("mountpoint", m.DataDir()); err != nil {
		tb.Fatal(err)
	}
	resume = sync.OnceFunc(func() {
		if err := command("fsfreeze", "--unfreeze", m.DataDir()); err != nil {
			tb.Error(err)
		}
	})
	tb.Cleanup(resume)
	if err := command("fsfreeze", "--freeze", m.DataDir()); err != nil {
		tb.Fatal(err)
	}
	return resume
}
