package chaos

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	_ "modernc.org/sqlite" // the journal's format

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/test/harness"
)

// errMoving means that a journal changed while it was being copied.
var errMoving = errors.New("the journal changed while it was being copied")

// readJournal returns the records in a node's journal on disk. A running node locks the file, so readJournal reads a copy. It retries if
// the journal changes during the copy.
func readJournal(ctx context.Context, m *harness.Machine, scratch string) ([]journal.Record, error) {
	err := errMoving
	for range 20 {
		var out []journal.Record
		if out, err = readCopy(ctx, m, scratch); err == nil {
			return out, nil
		}
		if !pause(ctx, 20*time.Millisecond) {
			break
		}
	}
	return nil, fmt.Errorf("read the journal of %s: %w", m.Name, err)
}

func readCopy(ctx context.Context, m *harness.Machine, scratch string) ([]journal.Record, error) {
	dir, err := os.MkdirTemp(scratch, m.Name)
	if err != nil {
		return nil, fmt.Errorf("create a directory for the copy: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }() // the test's cleanup also deletes it
	from, to := filepath.Join(m.DataDir(), "node", "journal.db"), filepath.Join(dir, "journal.db")
	before, err := stamp(from)
	if err != nil {
		return nil, err
	}
	for _, end := range []string{"", "-wal"} {
		raw, err := os.ReadFile(from + end) //nolint:gosec // a file of the test's own node
		if err == nil {
			err = os.WriteFile(to+end, raw, 0o600) //nolint:gosec // below the test's own directory
		}
		if err != nil && (end == "" || !errors.Is(err, fs.ErrNotExist)) {
			return nil, fmt.Errorf("copy: %w", err)
		}
	}
	if after, err := stamp(from); err != nil || after != before {
		return nil, errors.Join(errMoving, err)
	}
	return records(ctx, to)
}

// stamp returns a value that changes with every write to the journal's files.
func stamp(path string) (string, error) {
	var out strings.Builder
	for _, end := range []string{"", "-wal"} {
		info, err := os.Stat(path + end)
		if errors.Is(err, fs.ErrNotExist) && end != "" {
			continue
		}
		if err != nil {
			return "", fmt.Errorf("stat the journal: %w", err)
		}
		fmt.Fprintf(&out, "%d %d ", info.Size(), info.ModTime().UnixNano())
	}
	return out.String(), nil
}

func records(ctx context.Context, path string) (out []journal.Record, err error) {
	db, err := sql.Open("sqlite", "file:"+path)
	if err != nil {
		return nil, fmt.Errorf("open the copy: %w", err)
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	rows, err := db.QueryContext(ctx, "SELECT record FROM sandboxes")
	if err != nil {
		return nil, fmt.Errorf("read the copy: %w", err)
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	for rows.Next() {
		var raw []byte
		var r journal.Record
		if err := rows.Scan(&raw); err != nil {
			return nil, fmt.Errorf("read the copy: %w", err)
		}
		if err := json.Unmarshal(raw, &r); err != nil {
			return nil, fmt.Errorf("decode a record: %w", err)
		}
		out = append(out, r)
	}
	if err := rows.Err(); err != nil {
		return nil, fmt.Errorf("read the copy: %w", err)
	}
	return out, nil
}

// instant identifies a process even if its PID is reused.
type instant struct {
	pid    int
	parent string
	begun  string
}

// alive returns a process's identity, and reports whether the process exists and is not a zombie.
func alive(pid int) (instant, bool) {
	raw, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return instant{}, false
	}
	fields := strings.Fields(string(raw[strings.LastIndexByte(string(raw), ')')+1:]))
	const state, parent, begun = 0, 4 - 3, 22 - 3 // fields starts at field 3 of proc_pid_stat(5)
	if len(fields) <= begun || fields[state] == "Z" || fields[state] == "X" {
		return instant{}, false
	}
	return instant{pid, fields[parent], fields[begun]}, true
}

// cmdline returns a process's arguments, or "" if it has exited.
func cmdline(pid string) string {
	raw, _ := os.ReadFile(filepath.Join("/proc", pid, "cmdline")) //nolint:gosec // below /proc; empty if it has exited
	return string(raw)
}

// sentries returns the PIDs of the sentries by host name and sandbox ID. It skips prestarted sentries, and the children of a sentry, which
// have its arguments until they exec. A container's first process counts as its sentry.
func sentries(machines []*harness.Machine) map[string]map[string][]int {
	out := make(map[string]map[string][]int, len(machines))
	for _, m := range machines {
		out[m.Name] = make(map[string][]int)
		for id, pid := range m.Containers() {
			out[m.Name][id] = []int{pid}
		}
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return out
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		args := cmdline(e.Name())
		if !strings.HasPrefix(args, "runsc-sandbox\x00") {
			continue
		}
		for _, m := range machines {
			_, rest, found := strings.Cut(args, "\x00--bundle="+filepath.Join(m.DataDir(), "node", "gvisor")+"/")
			p, ok := alive(pid)
			if !found || !ok || strings.HasPrefix(cmdline(p.parent), "runsc-sandbox\x00") {
				continue
			}
			id, _, _ := strings.Cut(rest, "\x00")
			if strings.HasPrefix(id, "parked-") {
				continue
			}
			out[m.Name][id] = append(out[m.Name][id], pid)
		}
	}
	return out
}

// still returns the processes that are still alive and whose PIDs have not been reused.
func still(all map[string]map[string][]int, begun map[int]instant) map[string]map[string][]int {
	out := make(map[string]map[string][]int, len(all))
	for machine, boxes := range all {
		out[machine] = make(map[string][]int)
		for id, pids := range boxes {
			for _, pid := range pids {
				if p, ok := alive(pid); ok && p == begun[pid] {
					out[machine][id] = append(out[machine][id], pid)
				}
			}
		}
	}
	return out
}

// twice returns a violation for each sandbox that runs in two places at once. A scan of /proc is not atomic, so it checks each process
// again afterwards. A migrating sandbox has a process on both nodes, which is frozen while that node's record is in the migrating state.
func (r *Run) twice(ctx context.Context) []Violation {
	seen := sentries(r.nodes)
	begun := make(map[int]instant)
	for _, boxes := range seen {
		for _, pids := range boxes {
			for _, pid := range pids {
				if p, ok := alive(pid); ok {
					begun[pid] = p
				}
			}
		}
	}
	if len(Twice(still(seen, begun))) == 0 {
		return nil
	}
	for _, m := range r.nodes {
		records, err := readJournal(ctx, m, r.scratch)
		if err != nil {
			return nil // the journal is busy; the next check retries
		}
		Standing(seen[m.Name], records)
	}
	return Twice(still(seen, begun))
}

// groups returns the sandboxes of a node that have a cgroup.
func groups(node string) []string {
	helpers := []string{"tunnel", "egress", "interlock"} // their cgroups are next to those of the guests
	var out []string
	for _, pattern := range []string{"/sys/fs/cgroup/*/cloister-" + node + "/*", "/sys/fs/cgroup/cloister-" + node + "/*"} {
		paths, err := filepath.Glob(pattern)
		if err != nil {
			continue // the pattern is ours
		}
		for _, path := range paths {
			info, err := os.Stat(path)
			name := filepath.Base(path)
			if _, bad := types.ParseSandboxID(name); err == nil && info.IsDir() && bad == nil && !slices.Contains(helpers, name) {
				out = append(out, name)
			}
		}
	}
	return out
}

// checkpoints returns the age of each checkpoint on a host.
func checkpoints(m *harness.Machine) map[string]time.Duration {
	out := make(map[string]time.Duration)
	dir := filepath.Join(m.DataDir(), "node", "snapshots")
	entries, err := os.ReadDir(dir)
	if err != nil {
		return out
	}
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			out[e.Name()] = time.Since(info.ModTime())
		}
	}
	return out
}

// seeds returns the newest replica of each sandbox on a host.
func seeds(m *harness.Machine) map[types.SandboxID]string {
	out, newest := map[types.SandboxID]string{}, map[types.SandboxID]time.Duration{}
	for name, age := range checkpoints(m) {
		var saved checkpoint.Manifest
		raw, _ := os.ReadFile(filepath.Join(m.DataDir(), "node", "snapshots", name, "manifest.json")) //nolint:gosec // a file of the lab
		if json.Unmarshal(raw, &saved) == nil && saved.Replica && (out[saved.SandboxID] == "" || age < newest[saved.SandboxID]) {
			out[saved.SandboxID], newest[saved.SandboxID] = name, age
		}
	}
	return out
}

// links counts the sandbox network links of a host's node.
func links(ctx context.Context, m *harness.Machine, node string) int {
	out, _ := m.Run(ctx, "ip", "-o", "link")
	return strings.Count(out, ": clo"+node)
}

// pause sleeps for d. It returns false if ctx is done first.
func pause(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}
