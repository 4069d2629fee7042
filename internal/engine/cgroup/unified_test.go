//go:build cgroup2

package cgroup

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/cgroup/cgrouptest"
)

// The tests in this file need a host whose controllers are on cgroup v2, and fail elsewhere. test/hosts/cgroup2 runs them in a VM.

// openUnified returns a Manager with a new parent cgroup, and purges it after the test.
func openUnified(t *testing.T) *Manager {
	t.Helper()
	cgrouptest.NeedRoot(t)
	c, err := Open("cloister-test-"+string(types.NewNodeID()), t.TempDir(), 0, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Purge(context.Background()); err != nil {
			t.Error(err)
		}
	})
	if c.layout.unified != cgrouptest.Root {
		t.Fatalf("the controllers are in %+v, want them in %s", c.layout, cgrouptest.Root)
	}
	return c
}

func TestUnifiedSettings(t *testing.T) {
	c := openUnified(t)
	if err := c.createParent(1 << 30); err != nil {
		t.Fatal(err)
	}
	if err := c.Create("box", 256<<20, 1500); err != nil {
		t.Fatal(err)
	}
	if err := c.LimitCPU("box", 1500); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		filepath.Join(c.Parents()[0], "memory.max"): "1073741824",
		c.File("box", "memory", "memory.max"):       "268435456",
		c.File("box", "memory", "memory.oom.group"): "1",
		c.File("box", "pids", "pids.max"):           "16384",
		c.File("box", "cpu", "cpu.weight"):          "150",
		c.File("box", "cpu", "cpu.max"):             "150000 100000",
	} {
		if got := readText(t, path); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
	if got := c.Usage("box"); got != (Usage{Inode: got.Inode}) {
		t.Errorf("usage of an empty cgroup: got %+v", got)
	}
	// Other cgroup managers on the host cannot disable the controllers.
	if err := writeFile(filepath.Join(cgrouptest.Root, "cgroup.subtree_control"), "-memory"); !errors.Is(err, unix.EBUSY) {
		t.Errorf("disable the memory controller: got %v, want EBUSY", err)
	}
}

// TestUnifiedMemory checks that an OOM kills every process in the cgroup and none in other cgroups.
func TestUnifiedMemory(t *testing.T) {
	c := openUnified(t)
	for _, id := range []types.SandboxID{"box", "other"} {
		if err := c.Create(id, 64<<20, 1000); err != nil {
			t.Fatal(err)
		}
	}
	bystander, other := inGroup(t, c, "box", "sleep", "600"), inGroup(t, c, "other", "sleep", "600")
	hungry := inGroup(t, c, "box", "/proc/self/exe", allocArg)
	for _, cmd := range []*exec.Cmd{hungry, bystander} {
		err := cmd.Wait()
		if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || status.Signal() != syscall.SIGKILL {
			t.Errorf("%s: %v, want it killed", cmd.Path, err)
		}
	}
	if got := c.OOMKills("box"); got < 2 {
		t.Errorf("got %d kills, want both processes", got)
	}
	if got := c.OOMKills("other"); got != 0 {
		t.Errorf("the other group: got %d kills, want none", got)
	}
	if diff := cmp.Diff([]int{other.Process.Pid}, c.PIDs("other")); diff != "" {
		t.Error(diff)
	}
	if err := c.Purge(t.Context()); err != nil {
		t.Error(err)
	}
	_ = other.Wait() // purge killed it
	if _, err := os.Stat(c.Parents()[0]); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%v, want the parent gone", err)
	}
}

// TestUnifiedProcesses checks that the PID limit is enforced.
func TestUnifiedProcesses(t *testing.T) {
	c := openUnified(t)
	if err := c.Create("box", 64<<20, 1000); err != nil {
		t.Fatal(err)
	}
	if err := c.write("box", []setting{{"pids", "pids.max", "1", false}}); err != nil {
		t.Fatal(err)
	}
	_ = inGroup(t, c, "box", "sleep", "600") // needs more than one thread, so it hits the limit
	events := c.File("box", "pids", "pids.events")
	err := retry(t.Context(), func() error {
		if readKeyed(events)["max"] == 0 {
			return unix.EBUSY // retry
		}
		return nil
	})
	if err != nil {
		t.Errorf("%v; pids.events contains %q", err, readText(t, events))
	}
}

// TestForeignGroup checks that processes are not moved out of a cgroup that this process is not in.
func TestForeignGroup(t *testing.T) {
	box := cgrouptest.New(t, "box")
	stranger := cgrouptest.SleepIn(t, box)
	if moved, err := evacuateRoot(box); err != nil || moved != 0 {
		t.Errorf("moved %d, %v, want none", moved, err)
	}
	c := (&Manager{parent: "nodes", layout: layout{unified: box}}).addScheduler(nil)
	if err := c.createParent(0); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
	if diff := cmp.Diff([]int{stranger}, ReadPIDs(filepath.Join(box, "cgroup.procs"))); diff != "" {
		t.Error(diff)
	}
}

// inGroup starts a command in a guest's cgroup.
func inGroup(t *testing.T, c *Manager, id types.SandboxID, name string, args ...string) *exec.Cmd {
	t.Helper()
	dir, _, err := c.OpenForStart(id)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dir.Close() }() // opened for reading
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return cmd
}

func readText(t *testing.T, path string) string {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Error(err)
	}
	return strings.TrimSpace(string(raw))
}
