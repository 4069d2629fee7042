package cgroup

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/moby/sys/mountinfo"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/cgroup/cgrouptest"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// fakeV2 returns a cgroup v2 manager backed by a plain directory.
func fakeV2(t *testing.T) *Manager {
	t.Helper()
	root := t.TempDir()
	put(t, filepath.Join(root, "cgroup.controllers"), "cpuset cpu io memory pids\n")
	return (&Manager{parent: "nodes", layout: layout{unified: root}}).addScheduler(nil)
}

// fakeV1 returns a cgroup v1 manager backed by plain directories, with cpu and cpuacct in one hierarchy.
func fakeV1(t *testing.T) *Manager {
	t.Helper()
	root := t.TempDir()
	l := layout{v1: map[string]string{}}
	for ctl, dir := range map[string]string{"cpu": "cpu,cpuacct", "cpuacct": "cpu,cpuacct", "memory": "memory", "pids": "pids"} {
		l.v1[ctl] = filepath.Join(root, dir)
	}
	return (&Manager{parent: "nodes", layout: l}).addScheduler(nil)
}

func put(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// files returns the contents of all files below the guest's directories.
func files(t *testing.T, dirs ...string) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if raw, err := os.ReadFile(filepath.Join(dir, e.Name())); err == nil {
				out[e.Name()] = string(raw)
			}
		}
	}
	return out
}

func TestCreateGroupV2(t *testing.T) {
	c := fakeV2(t)
	if err := c.createParent(1 << 30); err != nil {
		t.Fatal(err)
	}
	parent := c.Parents()[0]
	for _, dir := range []string{c.layout.unified, parent} {
		if got := files(t, dir)["cgroup.subtree_control"]; got != "+cpu +memory +pids" {
			t.Errorf("controllers below %s: got %q", dir, got)
		}
	}
	if got := files(t, parent)["memory.max"]; got != "1073741824" {
		t.Errorf("budget: got %q", got)
	}
	// These exist in newer kernels only, and are written where they do.
	for _, name := range []string{"memory.swap.max", "memory.oom.group", "cpu.weight"} {
		put(t, filepath.Join(parent, "box", name), "")
	}
	if err := c.Create("box", 256<<20, 1500); err != nil {
		t.Fatal(err)
	}
	if err := c.LimitCPU("box", 1500); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{
		"memory.max": "268435456", "memory.swap.max": "0", "memory.oom.group": "1", "pids.max": "16384",
		"cpu.weight": "150", "cpu.max": "150000 100000",
	}
	if diff := cmp.Diff(want, files(t, c.Dirs("box")...)); diff != "" {
		t.Error(diff)
	}
	if err := c.createParent(0); err != nil {
		t.Fatal(err)
	}
	if got := files(t, parent)["memory.max"]; got != "max" {
		t.Errorf("no budget: got %q", got)
	}
}

func TestCreateGroupV1(t *testing.T) {
	c := fakeV1(t)
	if err := c.createParent(0); err != nil {
		t.Fatal(err)
	}
	if got := len(c.Dirs("box")); got != 3 {
		t.Fatalf("got %d directories, want 3", got)
	}
	put(t, c.File("box", "memory", "memory.memsw.limit_in_bytes"), "")
	put(t, c.File("box", "cpu", "cpu.shares"), "")
	if err := c.Create("box", 256<<20, 250); err != nil {
		t.Fatal(err)
	}
	if err := c.LimitCPU("box", 5); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{
		"memory.limit_in_bytes": "268435456", "memory.memsw.limit_in_bytes": "268435456", "pids.max": "16384",
		"cpu.shares": "256", "cpu.cfs_period_us": "100000", "cpu.cfs_quota_us": "1000",
	}
	if diff := cmp.Diff(want, files(t, c.Dirs("box")...)); diff != "" {
		t.Error(diff)
	}
}

func TestUsageOfGroup(t *testing.T) {
	const id = types.SandboxID("box")
	v1, v2 := fakeV1(t), fakeV2(t)
	put(t, v1.File(id, "cpuacct", "cpuacct.usage"), "1500000\n")
	put(t, v1.File(id, "memory", "memory.stat"), "cache 700\nrss 100\nshmem 200\nhierarchical_memory_limit 5\n")
	put(t, v1.File(id, "memory", "memory.oom_control"), "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n")
	put(t, v2.File(id, "cpu", "cpu.stat"), "usage_usec 1500\nuser_usec 1000\n")
	put(t, v2.File(id, "memory", "memory.stat"), "anon 100\nfile 700\nshmem 200\nnonsense\nslab x\n")
	put(t, v2.File(id, "memory", "memory.events"), "low 0\noom 3\noom_kill 2\noom_group_kill 1\n")
	want := Usage{CPU: 1500 * time.Microsecond, MemoryBytes: 300, CacheBytes: 500}
	for name, c := range map[string]*Manager{"v1": v1, "v2": v2} {
		got := c.Usage(id)
		if got.Inode == 0 {
			t.Errorf("%s: the cgroup has no inode number", name)
		}
		if got.Inode = 0; got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
		if got := c.OOMKills(id); got != 2 {
			t.Errorf("%s: got %d kills, want 2", name, got)
		}
		if got := c.Usage("other"); got != (Usage{}) {
			t.Errorf("%s: missing cgroup: got %+v, want zero usage", name, got)
		}
	}
}

func TestPIDsOfGroup(t *testing.T) {
	c := fakeV1(t)
	put(t, c.File("box", "memory", "cgroup.procs"), "12\n7\n")
	put(t, c.File("box", "pids", "cgroup.procs"), "7\n30\n0\n")
	if diff := cmp.Diff([]int{7, 12, 30}, c.PIDs("box")); diff != "" {
		t.Error(diff)
	}
}

func TestRemoveGroup(t *testing.T) {
	for name, c := range map[string]*Manager{"v1": fakeV1(t), "v2": fakeV2(t)} {
		for _, dir := range c.Dirs("box") {
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		ctx := context.Background()
		if err := c.Delete(ctx, "box"); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := c.Delete(ctx, "box"); err != nil {
			t.Errorf("%s: second delete: %v", name, err)
		}
		if err := c.Purge(ctx); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		for _, dir := range c.Parents() {
			if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("%s: %v, want %s gone", name, err, dir)
			}
		}
	}
}

// TestEvacuateRootMovesNothing covers the cases in which no process may be moved. Tests on cgroup v2 hosts cover the others.
func TestEvacuateRootMovesNothing(t *testing.T) {
	own := strconv.Itoa(os.Getpid()) + "\n"
	for name, have := range map[string]map[string]string{
		"machine's root":       {"cgroup.procs": own},
		"ready":                {"cgroup.type": "domain\n", "cgroup.procs": own, "cgroup.subtree_control": "cpu memory pids\n"},
		"foreign cgroup":       {"cgroup.type": "domain\n", "cgroup.procs": "1\n"},
		"empty foreign cgroup": {"cgroup.type": "domain\n", "cgroup.procs": ""},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for file, text := range have {
				put(t, filepath.Join(root, file), text)
			}
			if moved, err := evacuateRoot(root); moved != 0 || err != nil {
				t.Errorf("moved %d, %v, want none", moved, err)
			}
			if _, err := os.Stat(filepath.Join(root, initGroup)); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("%v, want no cgroup created", err)
			}
		})
	}
}

func TestFindLayout(t *testing.T) {
	full, empty := t.TempDir(), t.TempDir()
	put(t, filepath.Join(full, "cgroup.controllers"), "cpuset cpu io memory hugetlb pids\n")
	put(t, filepath.Join(empty, "cgroup.controllers"), "\n")
	const v1 = `30 25 0:26 / /cg/cpu,cpuacct rw,relatime shared:9 - cgroup cg rw,cpu,cpuacct
31 25 0:27 / /cg/my\040memory rw - cgroup cg rw,memory
32 25 0:28 / /cg/pids rw - cgroup cg rw,pids
33 25 0:29 / /cg/systemd rw - cgroup systemd rw,xattr,name=systemd
`
	wantV1 := map[string]string{"cpu": "/cg/cpu,cpuacct", "cpuacct": "/cg/cpu,cpuacct", "memory": "/cg/my memory", "pids": "/cg/pids"}
	v2 := func(dir string) string { return "40 25 0:30 / " + dir + " rw - cgroup2 cg rw,nsdelegate\n" }
	for _, tt := range []struct {
		name, mounts string
		unified      string
		v1           map[string]string
		fails        bool
	}{
		{"v1", v1, "", wantV1, false},
		{"v2", v2(full), full, nil, false},
		{"hybrid, controllers in v1", v1 + v2(empty), "", wantV1, false},
		{"hybrid, controllers in v2", v1 + v2(full), full, nil, false},
		{"v2 without controllers", v2(empty), "", nil, true},
		{"v1 without memory", strings.ReplaceAll(v1, "rw,memory", "rw,io"), "", nil, true},
		{"nothing", "", "", nil, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			mounts, err := mountinfo.GetMountsFromReader(strings.NewReader(tt.mounts), nil)
			if err != nil {
				t.Fatal(err)
			}
			l, err := findLayout(mounts)
			if tt.fails {
				if !errors.Is(err, errdefs.ErrUnsupported) {
					t.Errorf("got %v, want ErrUnsupported", err)
				}
				return
			}
			if err != nil || l.unified != tt.unified || tt.unified == "" && !cmp.Equal(l.v1, tt.v1) {
				t.Errorf("got %+v, %v", l, err)
			}
		})
	}
}

func TestRealUnified(t *testing.T) {
	cgrouptest.NeedRoot(t)
	root := ""
	for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		if _, err := os.Stat(filepath.Join(dir, "cgroup.subtree_control")); err == nil {
			root = dir
		}
	}
	if root == "" {
		t.Skip("cgroup v2 is not mounted")
	}
	c := (&Manager{parent: "cloister-test-" + string(types.NewNodeID()), layout: layout{unified: root}}).addScheduler(nil)
	t.Cleanup(func() {
		if err := c.Purge(context.Background()); err != nil {
			t.Error(err)
		}
	})
	for _, id := range []types.SandboxID{"born", "moved"} {
		if err := os.MkdirAll(c.Dirs(id)[0], 0o755); err != nil {
			t.Fatal(err)
		}
	}
	dir, tasks, err := c.OpenForStart("born")
	if err != nil || len(tasks) > 0 {
		t.Fatal(tasks, err)
	}
	defer func() { _ = dir.Close() }() // opened for reading
	born := cgrouptest.Sleep(t, &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())})
	if diff := cmp.Diff([]int{born.Process.Pid}, c.PIDs("born")); diff != "" {
		t.Error(diff)
	}
	moved := cgrouptest.Sleep(t, nil)
	for range 2 { // Move is idempotent
		if err := c.Move("moved", moved.Process.Pid); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff([]int{moved.Process.Pid}, c.PIDs("moved")); diff != "" {
		t.Error(diff)
	}
	for id, cmd := range map[types.SandboxID]*exec.Cmd{"born": born, "moved": moved} {
		c.Kill(id)
		_ = cmd.Wait() // killed
		if err := c.Delete(t.Context(), id); err != nil {
			t.Error(err)
		}
	}
}

// TestReachedLimit distinguishes a guest that reached its own memory limit from one killed by the shared limit.
func TestReachedLimit(t *testing.T) {
	const own, others = types.SandboxID("own"), types.SandboxID("others")
	v1, v2 := fakeV1(t), fakeV2(t)
	for id, most := range map[types.SandboxID]string{own: "536850432\n", others: "268435456\n"} {
		put(t, v1.File(id, "memory", "memory.limit_in_bytes"), "536870912\n")
		put(t, v1.File(id, "memory", "memory.max_usage_in_bytes"), most)
	}
	put(t, v2.File(own, "memory", "memory.events"), "max 7\noom 1\noom_kill 2\n")
	put(t, v2.File(others, "memory", "memory.events"), "max 0\noom 0\noom_kill 2\n")
	for name, c := range map[string]*Manager{"v1": v1, "v2": v2} {
		if !c.ReachedLimit(own) || c.ReachedLimit(others) {
			t.Errorf("%s: own limit: %t, shared limit: %t; want true and false", name, c.ReachedLimit(own), c.ReachedLimit(others))
		}
	}
}

// TestOpenForStartOnOldKernels checks the fallback to cgroup.procs on kernels that lack CLONE_INTO_CGROUP.
func TestOpenForStartOnOldKernels(t *testing.T) {
	for release, want := range map[string]bool{
		"5.4.0-200-generic": false, "5.6.19": false, "5.7.0": true, "5.10.0-30-amd64": true, "6.1.0": true, "4.19.0": false, "unknown": true,
	} {
		if got := supportsCloneInto(release); got != want {
			t.Errorf("Linux %s: got %t, want %t", release, got, want)
		}
	}
	c := fakeV2(t)
	c.noCloneInto = true
	list := c.File("old", "memory", "cgroup.procs")
	put(t, list, "")
	dir, files, err := c.OpenForStart("old")
	if err != nil || dir != nil || len(files) != 1 || files[0].Name() != list {
		t.Fatalf("got %v, %v, %v, want only %s", dir, files, err, list)
	}
	closefds.All(files)
}

// TestDirsOfPrestartedSentry reads the recorded cgroup name of a prestarted sentry, including incomplete and invalid records.
func TestDirsOfPrestartedSentry(t *testing.T) {
	c := (&Manager{parent: "all", root: t.TempDir(), layout: layout{unified: "/groups"}}).addScheduler(nil)
	for id, text := range map[types.SandboxID]string{"whole": PrestartedPrefix + "1", "empty": "", "other": "../.."} {
		if err := os.Mkdir(filepath.Join(c.root, string(id)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(c.root, string(id), groupFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for id, want := range map[types.SandboxID]string{"whole": "parked-1", "empty": "empty", "other": "other", "none": "none"} {
		if got := c.Dirs(id); len(got) != 1 || got[0] != "/groups/all/"+want {
			t.Errorf("%s: %v, want /groups/all/%s", id, got, want)
		}
	}
}

func TestKillWithoutKillFile(t *testing.T) {
	c, child := fakeV2(t), exec.CommandContext(t.Context(), "sleep", "600")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	put(t, filepath.Join(c.Dirs("a")[0], "cgroup.procs"), strconv.Itoa(child.Process.Pid)+"\n")
	c.Kill("a")
	_ = child.Process.Signal(syscall.SIGTERM) // the first fatal signal determines the status
	_ = child.Wait()
	if status, _ := child.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGKILL {
		t.Errorf("the process ended with %v, want SIGKILL", child.ProcessState)
	}
}
