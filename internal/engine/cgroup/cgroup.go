package cgroup

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/cpusched"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

const (
	// maxProcesses stops a guest from exhausting the host's PIDs. It is far above what a guest needs, because a sentry that reaches the
	// limit crashes.
	maxProcesses = 16384
	cpuPeriod    = 100 * time.Millisecond
	minCPUQuota  = time.Millisecond

	// threadList is the cgroup v1 file through which a thread can move itself.
	threadList = "tasks"

	groupRetry   = 5 * time.Millisecond
	groupTimeout = 10 * time.Second
)

// Manager manages one cgroup per guest below a common parent. That is one directory on cgroup v2, and one per hierarchy on v1. It is safe
// for concurrent use.
type Manager struct {
	parent string
	layout layout
	// budget is the memory limit of the parent, in bytes.
	budget int64
	// noCloneInto means that the kernel cannot start a process inside a v2 cgroup, so the process must join it afterwards.
	noCloneInto bool
	// names caches the cgroup names of guests whose sentries were prestarted, because v2 cannot rename a cgroup. The names are stored in
	// the guests' directories below root.
	names sync.Map // guest ID to string
	root  string

	cpu  *cpusched.Scheduler
	host *cpuHost
}

// Open detects the host's cgroup layout and creates the parent cgroup with a memory limit of budget bytes, or none for 0. root
// contains the guests' runtime directories, see Rename. It returns ErrUnsupported if limits cannot be enforced.
func Open(parent, root string, budget int64, log *slog.Logger) (*Manager, error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, fmt.Errorf("find cgroups: %w", err)
	}
	l, err := findLayout(mounts)
	if err != nil {
		return nil, err
	}
	c := &Manager{parent: parent, root: root, layout: l, budget: budget, noCloneInto: !supportsCloneInto(kernelRelease())}
	c.addScheduler(log)
	if c.Unified() {
		moved, err := evacuateRoot(l.unified)
		if err != nil {
			return nil, err
		}
		if moved > 0 {
			log.LogAttrs(context.Background(), slog.LevelInfo, "moved the container's processes into a child cgroup",
				slog.Int("processes", moved), slog.String("group", filepath.Join(l.unified, initGroup)))
		}
	}
	if err := c.createParent(budget); err != nil {
		return nil, err
	}
	return c, nil
}

// Unified reports whether the host uses cgroup v2.
func (c *Manager) Unified() bool { return c.layout.unified != "" }

// Parents returns the parent's directories, one per hierarchy, sorted and without duplicates.
func (c *Manager) Parents() []string {
	if c.Unified() {
		return []string{filepath.Join(c.layout.unified, c.parent)}
	}
	var out []string
	for _, dir := range c.layout.v1 {
		out = append(out, filepath.Join(dir, c.parent))
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Dirs returns a guest's directories, one per hierarchy.
func (c *Manager) Dirs(id types.SandboxID) []string {
	out := c.Parents()
	for i := range out {
		out[i] = filepath.Join(out[i], c.name(id))
	}
	return out
}

// File returns the path of a file in a guest's cgroup. On v1, controller selects the hierarchy.
func (c *Manager) File(id types.SandboxID, controller, name string) string {
	root := c.layout.unified
	if root == "" {
		root = c.layout.v1[controller]
	}
	return filepath.Join(root, c.parent, c.name(id), name)
}

// createParent creates the cgroup that contains all guests, unless it exists.
func (c *Manager) createParent(budget int64) error {
	for _, dir := range c.Parents() {
		err := os.MkdirAll(dir, 0o755) //nolint:gosec // cgroups are world-readable
		if errors.Is(err, unix.EROFS) {
			return errdefs.Unsupportedf("cannot create cgroup %s on a read-only mount: "+
				"run directly on the host, or in a privileged container", dir)
		}
		if err != nil {
			return fmt.Errorf("create cgroup %s: %w", dir, err)
		}
	}
	if c.Unified() {
		for _, dir := range []string{c.layout.unified, filepath.Join(c.layout.unified, c.parent)} {
			if err := enableControllers(dir); err != nil {
				return err
			}
		}
	} else if err := writeIfExists(filepath.Join(c.layout.v1["memory"], c.parent, "memory.use_hierarchy"), "1"); err != nil &&
		!errors.Is(err, unix.EBUSY) { // EBUSY: the cgroup has children, so the setting is already on
		return err
	}
	return c.write("", c.memoryLimit(budget))
}

// enableControllers enables the required controllers for the children of a v2 cgroup.
func enableControllers(dir string) error {
	control := filepath.Join(dir, "cgroup.subtree_control")
	if hasControllers(control) {
		return nil
	}
	err := writeFile(control, "+"+strings.Join(v2Controllers(), " +"))
	if errors.Is(err, unix.EBUSY) {
		return errdefs.Unsupportedf("cgroup %s contains processes, so controllers cannot be enabled for its children: "+
			"move them into a child cgroup, or run directly on the host", dir)
	}
	return err
}

// setting is a value to write to a cgroup file.
type setting struct {
	controller, file, value string
	optional                bool
}

// write applies settings to a guest's cgroup, or to the parent if id is empty.
func (c *Manager) write(id types.SandboxID, settings []setting) error {
	for _, s := range settings {
		path := c.File(id, s.controller, s.file)
		var err error
		if s.optional {
			err = writeIfExists(path, s.value)
		} else {
			err = writeFile(path, s.value)
		}
		if err != nil {
			return fmt.Errorf("limit %s: %w", s.controller, err)
		}
	}
	return nil
}

// memoryLimit returns the settings for a memory limit in bytes, without swap. A limit of 0 means unlimited.
func (c *Manager) memoryLimit(limit int64) []setting {
	v := strconv.FormatInt(limit, 10)
	switch {
	case limit == 0 && c.Unified():
		return []setting{{"memory", "memory.max", "max", false}}
	case limit == 0:
		return []setting{{"memory", "memory.memsw.limit_in_bytes", "-1", true}, {"memory", "memory.limit_in_bytes", "-1", false}}
	case c.Unified():
		return []setting{{"memory", "memory.max", v, false}, {"memory", "memory.swap.max", "0", true}}
	}
	// The limit that includes swap must never be below the memory limit, even during the change.
	const swapLimit = "memory.memsw.limit_in_bytes"
	return []setting{
		{"memory", swapLimit, "-1", true},
		{"memory", "memory.limit_in_bytes", v, false},
		{"memory", swapLimit, v, true},
	}
}

// Create creates a guest's cgroup, or updates its limits. milliCPU only sets the CPU weight. A quota would slow down the start, so LimitCPU
// sets it later.
func (c *Manager) Create(id types.SandboxID, memoryBytes, milliCPU int64) error {
	for _, dir := range c.Dirs(id) {
		err := os.Mkdir(dir, 0o755)         //nolint:gosec // as above
		if errors.Is(err, os.ErrNotExist) { // `systemctl daemon-reload` deletes empty cgroups of version 1
			err = errors.Join(c.createParent(c.budget), os.MkdirAll(dir, 0o755)) //nolint:gosec // as above
		}
		if err != nil && !errors.Is(err, os.ErrExist) {
			return fmt.Errorf("create cgroup: %w", err)
		}
	}
	pids := strconv.Itoa(maxProcesses)
	settings := append(c.memoryLimit(memoryBytes), setting{"pids", "pids.max", pids, false})
	if c.Unified() {
		settings = append(settings, setting{"memory", "memory.oom.group", "1", true})
	}
	if err := c.write(id, append(settings, c.weight(milliCPU))); err != nil {
		return err
	}
	if milliCPU > 0 { // a prestarted sentry retains the lowest weight
		c.cpu.Created(id, milliCPU)
	}
	return nil
}

// LimitCPU sets a guest's CPU quota in millicores.
func (c *Manager) LimitCPU(id types.SandboxID, milliCPU int64) error {
	quota := max(time.Duration(milliCPU)*cpuPeriod/1000, minCPUQuota).Microseconds()
	if c.Unified() {
		return c.write(id, []setting{{"cpu", "cpu.max", fmt.Sprintf("%d %d", quota, cpuPeriod.Microseconds()), false}})
	}
	return c.write(id, []setting{
		{"cpu", "cpu.cfs_period_us", strconv.FormatInt(cpuPeriod.Microseconds(), 10), false},
		{"cpu", "cpu.cfs_quota_us", strconv.FormatInt(quota, 10), false},
	})
}

func kernelRelease() string {
	var uts unix.Utsname
	_ = unix.Uname(&uts) // cannot fail with a valid pointer
	return unix.ByteSliceToString(uts.Release[:])
}

// supportsCloneInto reports whether a kernel release supports CLONE_INTO_CGROUP, which Linux 5.7 added.
func supportsCloneInto(release string) bool {
	var major, minor int
	_, err := fmt.Sscanf(release, "%d.%d", &major, &minor)
	return err != nil || major > 5 || major == 5 && minor >= 7
}

// OpenForStart opens what a new process needs to start in a guest's cgroup. On v2 that is the directory, for CLONE_INTO_CGROUP. On v1 and older
// kernels it is one file per hierarchy, which the process passes to Join.
func (c *Manager) OpenForStart(id types.SandboxID) (dir *os.File, tasks []*os.File, err error) {
	if c.Unified() && !c.noCloneInto {
		dir, err = os.Open(c.Dirs(id)[0])
		return dir, nil, err
	}
	tasks, err = c.OpenJoinFiles(id)
	return nil, tasks, err
}

// OpenJoinFiles opens the files that a process passes to Join to enter a guest's cgroup, one per hierarchy.
func (c *Manager) OpenJoinFiles(id types.SandboxID) (tasks []*os.File, err error) {
	list := threadList // v2 has no such file
	if c.Unified() {
		list = "cgroup.procs"
	}
	for _, d := range c.Dirs(id) {
		f, err := os.OpenFile(filepath.Join(d, list), os.O_WRONLY, 0) //nolint:gosec // a file of our own cgroup
		if err != nil {
			closefds.All(tasks)
			return nil, fmt.Errorf("open cgroup: %w", err)
		}
		tasks = append(tasks, f)
	}
	return tasks, nil
}

// PIDs returns the processes in a guest's cgroup, or none if the cgroup does not exist.
func (c *Manager) PIDs(id types.SandboxID) []int {
	var out []int
	for _, dir := range c.Dirs(id) {
		out = append(out, ReadPIDs(filepath.Join(dir, "cgroup.procs"))...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Move moves a process and its Descendants into a guest's cgroup, unless the process is already in it.
func (c *Manager) Move(id types.SandboxID, pid int) error {
	for _, dir := range c.Dirs(id) {
		file := filepath.Join(dir, "cgroup.procs")
		inside := ReadPIDs(file)
		if slices.Contains(inside, pid) {
			continue
		}
		// Move the parent first, so that children forked in the meantime start in the cgroup.
		if err := writeFile(file, strconv.Itoa(pid)); err != nil {
			return fmt.Errorf("move process %d into its cgroup: %w", pid, err)
		}
		for _, child := range Descendants(pid) {
			if err := writeFile(file, strconv.Itoa(child)); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("move process %d into its cgroup: %w", child, err)
			}
		}
	}
	return nil
}

// Kill kills every process in a guest's cgroup.
func (c *Manager) Kill(id types.SandboxID) {
	if c.Unified() {
		file := filepath.Join(c.Dirs(id)[0], "cgroup.kill") // since Linux 5.14
		if _, err := os.Stat(file); err == nil && writeFile(file, "1") == nil {
			return
		}
	}
	for _, pid := range c.PIDs(id) {
		_ = unix.Kill(pid, unix.SIGKILL) // it may have exited
	}
}

// Delete kills the processes in a guest's cgroup and deletes it. A missing cgroup is not an error.
func (c *Manager) Delete(ctx context.Context, id types.SandboxID) error {
	for _, dir := range c.Dirs(id) {
		err := retry(ctx, func() error {
			err := unix.Rmdir(dir)
			if errors.Is(err, unix.EBUSY) {
				c.Kill(id)
			}
			if errors.Is(err, unix.ENOENT) {
				return nil
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("remove cgroup %s: %w", dir, err)
		}
	}
	c.names.Delete(id)
	c.cpu.Removed(id)
	return nil
}

// Purge deletes the parent and every cgroup in it.
func (c *Manager) Purge(ctx context.Context) error {
	var errs []error
	for _, parent := range c.Parents() {
		entries, err := os.ReadDir(parent)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}
		for _, e := range entries {
			if e.IsDir() {
				errs = append(errs, c.Delete(ctx, types.SandboxID(e.Name())))
			}
		}
		errs = append(errs, retry(ctx, func() error {
			if err := unix.Rmdir(parent); !errors.Is(err, unix.ENOENT) {
				return err
			}
			return nil
		}))
	}
	return errors.Join(errs...)
}

// retry calls f until it stops returning EBUSY, groupTimeout passes or ctx is done.
func retry(ctx context.Context, f func() error) error {
	err := f()
	if !errors.Is(err, unix.EBUSY) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, groupTimeout)
	defer cancel()
	tick := time.NewTicker(groupRetry)
	defer tick.Stop()
	for errors.Is(err, unix.EBUSY) {
		select {
		case <-ctx.Done():
			return errors.Join(err, ctx.Err())
		case <-tick.C:
			err = f()
		}
	}
	return err
}

// ReadPIDs returns the PIDs in a cgroup.procs file, or none if the file cannot be read.
func ReadPIDs(file string) []int {
	raw, err := os.ReadFile(file) //nolint:gosec // a cgroup file
	if err != nil {
		return nil
	}
	var out []int
	for f := range bytes.FieldsSeq(raw) {
		if pid, err := strconv.Atoi(string(f)); err == nil && pid > 0 {
			out = append(out, pid)
		}
	}
	return out
}

// Descendants returns the processes below pid, parents first.
func Descendants(pid int) []int {
	var out []int
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid)) // the pattern is well-formed
	for _, file := range files {
		raw, err := os.ReadFile(file) //nolint:gosec // below /proc
		if err != nil {
			continue // the thread has exited
		}
		sc := bufio.NewScanner(bytes.NewReader(raw))
		sc.Split(bufio.ScanWords)
		for sc.Scan() {
			if child, err := strconv.Atoi(sc.Text()); err == nil {
				out = append(append(out, child), Descendants(child)...)
			}
		}
	}
	return out
}

func writeFile(path, value string) error {
	return os.WriteFile(path, []byte(value), 0o644) //nolint:gosec // cgroups are world-readable
}

// writeIfExists writes a cgroup file if it exists. Older kernels and hosts without swap lack some files.
func writeIfExists(path, value string) error {
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return writeFile(path, value)
}
