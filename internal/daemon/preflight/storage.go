package preflight

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// storageFacts describes the file system for sandbox files, whose directory may not exist yet.
type storageFacts struct {
	// dir is the nearest directory that exists.
	dir string
	// clone is the result of creating a reflink. It is ignored if the image is not mounted yet.
	clone error
	image bool
	// mounted is true if the image is mounted.
	mounted bool
	// mkfs, loop and xfs are the errors for missing prerequisites of an image.
	mkfs, loop, xfs error
}

func checkStorage(_ context.Context, s Settings) []Finding {
	if s.DataDir == "" {
		return nil
	}
	return evalStorage(s.DataDir, gatherStorage(s))
}

func gatherStorage(s Settings) storageFacts {
	f := storageFacts{image: s.Image}
	dir := s.NodeDir
	if dir == "" {
		dir = s.DataDir
	}
	f.dir, f.clone = nearestDir(dir)
	if f.clone == nil {
		f.clone = sparse.ProbeReflink(f.dir, ".cloister-preflight-*")
	}
	if !s.Image {
		return f
	}
	f.mounted = f.dir == dir && mountPoint(dir)
	_, f.mkfs = exec.LookPath("mkfs.xfs")
	f.loop = openDevice("/dev/loop-control")
	f.xfs = haveXFS()
	return f
}

// mountPoint reports whether a file system is mounted at a directory.
func mountPoint(dir string) bool {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_BASIC_STATS, &st)
	return err == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// haveXFS finds XFS in the kernel or among the modules that it can load.
func haveXFS() error {
	text, err := os.ReadFile("/proc/filesystems")
	if err != nil {
		return err
	}
	if strings.Contains(string(text), "\txfs\n") {
		return nil
	}
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return err
	}
	pattern := filepath.Join("/lib/modules", unix.ByteSliceToString(u.Release[:]), "kernel/fs/xfs/xfs.ko*")
	if found, err := filepath.Glob(pattern); err != nil || len(found) > 0 {
		return err
	}
	return errors.New("not built in and not available as a module")
}

// noReflinksCost describes the cost of running without reflinks.
const noReflinksCost = "pause, resume, snapshot and fork copy the data that a sandbox has written, which costs time and disk space"

func evalStorage(dataDir string, f storageFacts) []Finding {
	if f.image && !f.mounted {
		return []Finding{evalImage(f)}
	}
	if f.clone == nil {
		return []Finding{ok("reflinks", "files are cloned without copying")}
	}
	if noSpace(f.clone) {
		return []Finding{fail("reflinks", fmt.Sprintf("not tested in %s: %v", f.dir, f.clone), "free some space")}
	}
	if f.image {
		return []Finding{fail("reflinks", fmt.Sprintf("%s is mounted, but files cannot be cloned there: %v", f.dir, f.clone), "run `cloister down`, unmount "+f.dir+", and start again")}
	}
	return []Finding{warn("reflinks", fmt.Sprintf("%s cannot clone files (%v): %s", f.dir, f.clone, noReflinksCost),
		"install xfsprogs and run `cloister migrate-storage`, or use --storage image for a new data directory, or put "+dataDir+" on XFS (mkfs.xfs -m reflink=1) or btrfs")}
}

// evalImage checks whether storage.img can be created and mounted.
func evalImage(f storageFacts) Finding {
	const check = "storage image"
	switch {
	case f.xfs != nil:
		return fail(check, fmt.Sprintf("this kernel has no XFS: %v", f.xfs), "modprobe xfs, or --storage dir")
	case f.loop != nil:
		return fail(check, fmt.Sprintf("loop devices cannot be used: %v", f.loop), "modprobe loop; in a container, mount the host's /dev and add the SYS_ADMIN capability; or use --storage dir")
	case f.mkfs != nil:
		return fail(check, "mkfs.xfs is not installed", ReadSystem().InstallCommand("xfsprogs"))
	}
	return ok(check, "storage.img can be created and mounted")
}
