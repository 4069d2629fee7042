package gvisor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
)

// serving starts a guest that answers commands over the network.
func serving(t *testing.T, p testEnv, limits types.Resources) (*Engine, engine.Spec, wire) {
	t.Helper()
	e, w := p.open(t), newWire(t)
	s := p.spec(t, "serve", fmt.Sprintf(":%d", guestPort))
	s.NetNS, s.Hostname, s.Limits = w.path, "box-1", limits
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	return e, s, w
}

func TestGuestEnvironment(t *testing.T) {
	p := newTestEnv(t)
	_, _, w := serving(t, p, types.Resources{MilliCPU: 2500, MemoryBytes: 384 << 20, DiskBytes: 64 << 20})
	if got := w.ask(t, "cpus"); got != "3" {
		t.Errorf("CPUs: got %s, want 3", got)
	}
	if got := w.ask(t, "cat /proc/meminfo"); !strings.Contains(got, fmt.Sprintf("MemTotal: %14d kB", 384<<10)) {
		t.Errorf("memory: got %.200s, want a total of %d kB", got, 384<<10)
	}
	if got := w.ask(t, "df /"); !strings.HasPrefix(got, strconv.Itoa(64<<20)+" ") {
		t.Errorf("disk: got %s, want %d bytes", got, 64<<20)
	}
	if got := w.ask(t, "host"); got != "box-1" {
		t.Errorf("host name: got %s, want box-1", got)
	}
	mounts := w.ask(t, "cat /proc/mounts")
	for _, want := range []string{" /proc proc", " /dev ", " /dev/pts devpts", " /dev/shm tmpfs", " /sys sysfs"} {
		if !strings.Contains(mounts, want) {
			t.Errorf("mounts: got %s, want one with %q", mounts, want)
		}
	}
	if strings.Contains(mounts, " /tmp ") {
		t.Errorf("mounts: got %s, want /tmp in the root", mounts)
	}
	if got := w.ask(t, "mount"); got != "<nil>" {
		t.Errorf("mount in the guest: %s", got)
	}
	if got := w.ask(t, "cat /proc/self/status"); !strings.Contains(got, "CapEff:\t0000003fffffffff") {
		t.Errorf("capabilities: got %s", got)
	}
	if got := w.ask(t, "cat /dev/null"); got != "" {
		t.Errorf("/dev/null: got %q", got)
	}
}

// TestDiskIsNotMemory writes four times the memory limit and then as much as the disk holds.
func TestDiskIsNotMemory(t *testing.T) {
	p := newTestEnv(t)
	const (
		memory = 128 << 20
		disk   = 550 << 20
		much   = 4 * memory
	)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: memory, DiskBytes: disk})
	ctx := testContext(t)
	if got := w.ask(t, "write /tmp/a "+strconv.Itoa(much)); got != strconv.Itoa(much)+" ok" {
		t.Fatalf("write %d bytes: got %s", much, got)
	}
	st, err := e.Stats(ctx, s.ID)
	if err != nil || st.DiskBytes < much || st.DiskBytes > disk+64<<20 || st.MemoryBytes > memory {
		t.Errorf("got %+v, %v, want %d bytes on disk and little in memory", st, err, much)
	}
	got := w.ask(t, "write /b "+strconv.Itoa(memory))
	n, rest, _ := strings.Cut(got, " ")
	if written, err := strconv.Atoi(n); err != nil || rest != "ENOSPC" || written < disk-much-(4<<20) || written > disk-much {
		t.Errorf("write past the limit: got %s, want ENOSPC after about %d", got, disk-much)
	}
	if got := w.ask(t, "rm /tmp/a"); got != "<nil>" {
		t.Errorf("remove: %s", got)
	}
	if got := w.ask(t, "write /c "+strconv.Itoa(memory)); got != strconv.Itoa(memory)+" ok" {
		t.Errorf("write into freed space: got %s", got)
	}
	if err := e.Stop(ctx, s.ID); err != nil {
		t.Fatal(err)
	}
}

// exhaustMemory exhausts the memory limit of a guest's cgroup from outside the guest.
func exhaustMemory(t *testing.T, e *Engine, id types.SandboxID) {
	t.Helper()
	program := cmp.Or(os.Getenv("GVISOR_TEST_GUEST"), built(t, "guest")) //nolint:forbidigo // see buildImage
	// With memory from before its move, the process could outweigh the guest, and the kernel would kill it first.
	cmd := exec.CommandContext(t.Context(), program, "alloc-after-input", strconv.Itoa(1<<30))
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(e.cgroups.Move(id, cmd.Process.Pid), input.Close()); err != nil {
		t.Error(err)
	}
	_ = cmd.Wait() // the kernel kills it after the guest
}

func TestOutOfMemory(t *testing.T) {
	p := newTestEnv(t)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: 128 << 20, DiskBytes: 64 << 20})
	ctx := testContext(t)
	if got := w.ask(t, "alloc "+strconv.Itoa(64<<20)); got != "ok" {
		t.Fatalf("half of the memory: %s", got)
	}
	st, err := e.Stats(ctx, s.ID)
	if err != nil || st.MemoryBytes < 64<<20 || st.MemoryBytes > 128<<20 || st.CPUTime <= 0 {
		t.Errorf("got %+v, %v, want between 64 and 128 MiB", st, err)
	}
	exhaustMemory(t, e, s.ID)
	exit, err := e.Wait(ctx, s.ID)
	if err != nil || !exit.OOM || exit.Reason != "out of memory: the limit is 128 MiB" || exit.Code != -1 {
		t.Errorf("got %+v, %v", exit, err)
	}
	// A later process sees it too.
	exit, err = p.open(t).Wait(ctx, s.ID)
	if err != nil || !exit.OOM {
		t.Errorf("another engine: got %+v, %v", exit, err)
	}
}

func TestCPULimit(t *testing.T) {
	p := newTestEnv(t)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 500, MemoryBytes: 128 << 20, DiskBytes: 64 << 20})
	before, err := e.Stats(testContext(t), s.ID)
	if err != nil {
		t.Fatal(err)
	}
	if got := w.ask(t, "burn"); got != "ok" {
		t.Fatal(got)
	}
	after, err := e.Stats(testContext(t), s.ID)
	if err != nil {
		t.Fatal(err)
	}
	if after.CPUTime <= before.CPUTime {
		t.Errorf("CPU time: got %v after %v", after.CPUTime, before.CPUTime)
	}
	name, want := "cpu.cfs_quota_us", "50000"
	if e.cgroups.Unified() {
		name, want = "cpu.max", "50000 100000"
	}
	raw, err := os.ReadFile(e.cgroups.File(s.ID, "cpu", name))
	if err != nil || strings.TrimSpace(string(raw)) != want {
		t.Errorf("%s: got %q, %v, want %s", name, raw, err, want)
	}
}

// TestPlacement checks that all of a guest's processes run in its cgroup.
func TestPlacement(t *testing.T) {
	p := newTestEnv(t)
	e, s := p.open(t), p.spec(t, "sleep")
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	list, err := e.List(testContext(t))
	if err != nil || len(list) != 1 {
		t.Fatal(list, err)
	}
	all := append(cgroup.Descendants(list[0].PID), list[0].PID)
	for _, dir := range e.cgroups.Dirs(s.ID) {
		inside := cgroup.ReadPIDs(filepath.Join(dir, "cgroup.procs"))
		for _, pid := range all {
			if !slices.Contains(inside, pid) {
				t.Errorf("process %d is not in %s, which has %v", pid, dir, inside)
			}
		}
	}
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", list[0].PID))
	if err != nil || !bytes.Contains(raw, []byte("\nCapEff:\t0000000000000000\n")) {
		t.Errorf("the sentry has capabilities: %s, %v", raw, err)
	}
}

// startInHelper starts a guest from a helper process. It kills the helper after the given time or, if that is zero, once the helper
// reports the start.
func startInHelper(t *testing.T, p testEnv, s engine.Spec, after time.Duration) {
	t.Helper()
	runHelper(t, p, helperRequest{Spec: s}, after)
}

// runHelper runs h in a helper process, and kills it as startElsewhere does.
func runHelper(t *testing.T, p testEnv, h helperRequest, after time.Duration) {
	t.Helper()
	cmd := exec.Command("/proc/self/exe", helperArg)
	h.Config = p.config(t)
	in, err := json.Marshal(h)
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdin = bytes.NewReader(in)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	line := make([]byte, len("started"))
	if h.Park {
		if _, err := io.ReadFull(out, make([]byte, len("parked!\n"))); err != nil {
			t.Fatal(err)
		}
	}
	if after > 0 {
		timer := time.NewTimer(after)
		defer timer.Stop()
		<-timer.C
		return
	}
	if _, err := io.ReadFull(out, line); err != nil || string(line) != "started" {
		rest, _ := io.ReadAll(out)
		t.Fatalf("helper printed %s%s, %v", line, rest, err)
	}
}

func TestAdoption(t *testing.T) { testAdoption(t, false) }

// TestAdoptionOfPrestartedSentry adopts a sentry that is not in its guest's network namespace.
func TestAdoptionOfPrestartedSentry(t *testing.T) { testAdoption(t, true) }

func testAdoption(t *testing.T, parked bool) {
	t.Helper()
	p := newTestEnv(t)
	ctx := testContext(t)
	w := newWire(t)
	s := p.spec(t, "serve", fmt.Sprintf(":%d", guestPort))
	s.NetNS = w.path
	runHelper(t, p, helperRequest{Spec: s, Park: parked}, 0)
	e := p.open(t)
	list, err := e.List(ctx)
	if err != nil || len(list) != 1 || !list[0].Running {
		t.Fatalf("got %+v, %v, want one running guest", list, err)
	}
	if got := w.ask(t, "write /a 4194304"); got != "4194304 ok" {
		t.Errorf("write in the adopted guest: %s", got)
	}
	st, err := e.Stats(ctx, s.ID)
	if err != nil || st.DiskBytes < 4<<20 || st.MemoryBytes <= 0 || st.CPUTime <= 0 {
		t.Errorf("got %+v, %v, want nonzero usage", st, err)
	}
	type result struct {
		exit engine.Exit
		err  error
	}
	ended := make(chan result, 1)
	go func() {
		exit, err := e.Wait(ctx, s.ID)
		ended <- result{exit, err}
	}()
	w.sendNoWait(t, "exit 6")
	r := <-ended
	if r.err != nil || r.exit.OOM || r.exit.Reason == "" || r.exit.Code != 6 && r.exit.Code != -1 {
		t.Errorf("got %+v, %v", r.exit, r.err)
	}
	if err := e.Stop(ctx, s.ID); err != nil {
		t.Fatal(err)
	}
	if left := p.leakedResources(t); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
}

func TestAdoptedOutOfMemory(t *testing.T) {
	p := newTestEnv(t)
	ctx := testContext(t)
	w := newWire(t)
	s := p.spec(t, "serve", fmt.Sprintf(":%d", guestPort))
	s.NetNS, s.Limits.MemoryBytes = w.path, 96<<20
	startInHelper(t, p, s, 0)
	e := p.open(t)
	exhaustMemory(t, e, s.ID)
	exit, err := e.Wait(ctx, s.ID)
	if err != nil || !exit.OOM || exit.Reason != "out of memory: the limit is 96 MiB" {
		t.Errorf("got %+v, %v", exit, err)
	}
}

func TestPurge(t *testing.T) {
	p := newTestEnv(t)
	other := newTestEnv(t)
	ctx := testContext(t)
	stays := other.spec(t, "sleep")
	if err := other.open(t).Start(ctx, stays); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := p.open(t).Start(ctx, p.spec(t, "sleep")); err != nil {
			t.Fatal(err)
		}
	}
	e := p.open(t)
	if err := e.Purge(ctx); err != nil {
		t.Fatal(err)
	}
	for _, dir := range append(e.cgroups.Parents(), p.root) {
		if _, err := os.Stat(dir); !os.IsNotExist(err) {
			t.Errorf("%s: %v, want it gone", dir, err)
		}
	}
	list, err := other.open(t).List(ctx)
	if err != nil || len(list) != 1 || !list[0].Running {
		t.Errorf("the guest of another root: got %+v, %v", list, err)
	}
}

// TestStandardStreams checks that a guest neither gets this process's streams nor changes who owns them.
func TestStandardStreams(t *testing.T) {
	p := newTestEnv(t)
	var before, after [3]unix.Stat_t
	for fd := range before {
		_ = unix.Fstat(fd, &before[fd])
	}
	e, s := p.open(t), p.spec(t, "sleep")
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	for fd := range after {
		_ = unix.Fstat(fd, &after[fd])
		if before[fd].Uid != after[fd].Uid || before[fd].Gid != after[fd].Gid {
			t.Errorf("stream %d is owned by %d:%d, was %d:%d", fd, after[fd].Uid, after[fd].Gid, before[fd].Uid, before[fd].Gid)
		}
	}
	list, err := e.List(testContext(t))
	if err != nil || len(list) != 1 {
		t.Fatal(list, err)
	}
	const firstStream = 253 // gVisor keeps the guest's streams at these numbers
	for fd := firstStream; fd < firstStream+3; fd++ {
		var st unix.Stat_t
		err := unix.Stat(fmt.Sprintf("/proc/%d/fd/%d", list[0].PID, fd), &st)
		if err != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR || st.Rdev != unix.Mkdev(1, 3) {
			t.Errorf("the guest's stream %d is %+v, %v, want the null device", fd-firstStream, st, err)
		}
	}
}

func TestStartRejectsBadSpec(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	junk := filepath.Join(p.scratch, "junk")
	if err := os.WriteFile(junk, make([]byte, 8192), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.Remove(junk); err != nil {
			t.Error(err)
		}
	})
	for _, tt := range []struct {
		name   string
		change func(*engine.Spec)
		want   string
	}{
		{"no image", func(s *engine.Spec) { s.RootFS = "/no/image" }, "does not exist"},
		{"other image", func(s *engine.Spec) { s.RootFS = junk }, "not an EROFS image"},
		{"no scratch", func(s *engine.Spec) { s.ScratchDir = "/no/dir" }, "does not exist"},
		{"no namespace", func(s *engine.Spec) { s.NetNS = "/run/netns/none" }, "/run/netns/none"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := p.spec(t, "sleep")
			tt.change(&s)
			err := e.Start(testContext(t), s)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want an error containing %q", err, tt.want)
			}
			list, err := e.List(context.Background())
			if err != nil || len(list) > 0 {
				t.Errorf("left: %v, %v", list, err)
			}
		})
	}
}
