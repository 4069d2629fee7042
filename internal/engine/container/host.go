package container

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
)

// Runc is the host's runc.
type Runc struct{ Path, Version string }

// Check returns the host's runc if the host can run containers, and otherwise ErrUnsupported with a remedy. It may load kernel modules.
func Check(ctx context.Context) (Runc, error) {
	var uts unix.Utsname
	_ = unix.Uname(&uts) // cannot fail with a valid pointer
	if release := unix.ByteSliceToString(uts.Release[:]); !atLeast(release, 5, 19) {
		return Runc{}, errdefs.Unsupportedf("containers need Linux 5.19 or later, and this host has %s: "+
			"use Debian 12, Ubuntu 24.04, RHEL 10 or later, or the HWE kernel of Ubuntu 22.04; RHEL 9 has no such kernel", release)
	}
	if n, err := readSysctl("user/max_user_namespaces"); err != nil || n == 0 {
		return Runc{}, errdefs.Unsupportedf("containers need user namespaces, which this host has disabled: set the sysctl user.max_user_namespaces to 65536")
	}
	for _, name := range []string{"erofs", "ext4", "overlay"} {
		fd, err := unix.Fsopen(name, unix.FSOPEN_CLOEXEC)
		if err != nil {
			return Runc{}, errdefs.Unsupportedf("containers need the file system %s (%v): run as root, and install the kernel's extra modules", name, err)
		}
		_ = unix.Close(fd) // nothing was mounted
	}
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		return Runc{}, errdefs.Unsupportedf("containers need loop devices (%v): run `modprobe loop`", err)
	}
	if _, err := exec.LookPath("mke2fs"); err != nil {
		return Runc{}, errdefs.Unsupportedf("containers need mke2fs: install the e2fsprogs package")
	}
	if err := cgroup.CheckRuntime(); err != nil {
		return Runc{}, err
	}
	return findRunc(ctx)
}

// runcRemedy also covers distributions that package only crun.
const runcRemedy = "install the runc package or, if there is none as on RHEL 10, the binary from github.com/opencontainers/runc/releases"

func findRunc(ctx context.Context) (Runc, error) {
	path, err := exec.LookPath("runc")
	if err != nil {
		return Runc{}, errdefs.Unsupportedf("containers need runc: %s", runcRemedy)
	}
	out, err := exec.CommandContext(ctx, path, "--version").Output() //nolint:gosec // from PATH
	if err != nil {
		return Runc{}, errdefs.Unsupportedf("%s --version failed (%v): reinstall the runc package", path, err)
	}
	r := Runc{Path: path}
	if _, err := fmt.Sscanf(string(out), "runc version %s", &r.Version); err != nil || !atLeast(r.Version, 1, 1) {
		return Runc{}, errdefs.Unsupportedf("containers need runc 1.1 or later, and %s reports %.40q: %s", path, out, runcRemedy)
	}
	return r, nil
}

// atLeast compares the first two numbers of a version.
func atLeast(version string, major, minor int) bool {
	var x, y int
	_, err := fmt.Sscanf(version, "%d.%d", &x, &y)
	return err == nil && (x > major || x == major && y >= minor)
}

func readSysctl(name string) (int64, error) {
	raw, err := os.ReadFile("/proc/sys/" + name) //nolint:gosec // constant names
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(raw)), 10, 64)
}

func writeSysctl(name, value string) error { return os.WriteFile("/proc/sys/"+name, []byte(value), 0) }
