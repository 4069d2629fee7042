package container

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/cgroup/cgrouptest"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// A lease on the disk stops the first tool when it opens the file.
func TestGrowingADiskConfinesItsTools(t *testing.T) {
	cgrouptest.NeedRoot(t)
	path := filepath.Join(t.TempDir(), diskFile)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.WriteFile(path, nil, fileMode))
	must(exec.Command("mke2fs", "-q", "-t", "ext4", "-b", "4096", path, "4096").Run())
	must(os.Truncate(path, 8192*blockSize))
	disk, err := os.Open(path)
	must(err)
	_, err = unix.FcntlInt(disk.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	must(err)
	done := make(chan error, 1)
	go func() { done <- growDisk(t.Context(), path) }()
	status := ""
	for status == "" && len(done) == 0 && retry.Wait(t.Context(), 10*time.Millisecond) {
		status = childStatus("e2fsck")
	}
	must(errors.Join(disk.Close(), <-done))
	for _, want := range []string{"Uid:\t65528\t", "Seccomp:\t2"} {
		if !strings.Contains(status, want) {
			t.Errorf("the status of e2fsck lacks %q", want)
		}
	}
	if out, err := exec.Command("dumpe2fs", "-h", path).Output(); !regexp.MustCompile(`Block count: +8192\n`).Match(out) {
		t.Errorf("the file system has not grown: %v\n%s", err, out)
	}
	var st unix.Stat_t
	if must(unix.Stat(path, &st)); st.Uid != 0 || st.Mode&0o777 != fileMode {
		t.Errorf("the disk has the owner %d and the mode %o", st.Uid, st.Mode)
	}
}

// childStatus returns the status file of this process's child with a name, or "".
func childStatus(name string) string {
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, file := range files {
		raw, _ := os.ReadFile(file)
		if s := string(raw); strings.HasPrefix(s, "Name:\t"+name+"\n") && strings.Contains(s, fmt.Sprintf("PPid:\t%d\n", os.Getpid())) {
			return s
		}
	}
	return ""
}
