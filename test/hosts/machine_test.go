package hosts_test

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// nodeOf returns the ID of the daemon's node, which is part of the name of every resource that it creates on the host.
func nodeOf(t *testing.T, d *harness.Daemon) string {
	t.Helper()
	nodes, err := d.Client().ListNodes(t.Context())
	if err != nil || len(nodes) != 1 {
		t.Fatalf("nodes: %v, %v; want one", nodes, err)
	}
	return nodes[0].ID
}

// daemonResources returns the daemon's links, nftables tables, cgroups and processes on the host. It retries for a minute, because the kernel
// deletes a namespace some time after its last process exits.
func daemonResources(t *testing.T, d *harness.Daemon, node string) []string {
	t.Helper()
	var found []string
	deadline := time.NewTimer(time.Minute)
	defer deadline.Stop()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		found = slices.DeleteFunc(hostResources(t), func(s string) bool { return !strings.Contains(s, node) })
		tracked, err := harness.DeadConnections("/proc/self/ns/net", netip.MustParsePrefix(d.Flags[slices.Index(d.Flags, "--network-range")+1]))
		if found = append(found, tracked...); err != nil {
			t.Fatal(err)
		}
		for _, pid := range sentries(t, d.DataDir(), "") {
			text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline"))
			if err == nil {
				found = append(found, "process "+strings.ReplaceAll(string(text), "\x00", " "))
			}
		}
		if len(found) == 0 || d.Running() {
			return found
		}
		select {
		case <-deadline.C:
			return found
		case <-tick.C:
		}
	}
}

// unrelatedResources returns the links, nftables tables and cgroups on the host that do not belong to Cloister.
func unrelatedResources(t *testing.T, node string) []string {
	t.Helper()
	return slices.DeleteFunc(hostResources(t), func(s string) bool {
		return strings.Contains(s, node) || strings.Contains(s, "clo") // other tests start and stop daemons
	})
}

// hostResources returns the host's links, nftables tables and cgroups.
func hostResources(t *testing.T) []string {
	t.Helper()
	lines := func(name string, args ...string) []string {
		out, err := exec.CommandContext(t.Context(), name, args...).Output()
		if err != nil {
			t.Fatalf("%s %v: %v", name, args, err)
		}
		return slices.DeleteFunc(strings.Split(string(out), "\n"), func(l string) bool { return strings.TrimSpace(l) == "" })
	}
	var all []string
	for _, l := range lines("ip", "-br", "link") {
		if f := strings.Fields(l); len(f) > 0 {
			all = append(all, "link "+f[0])
		}
	}
	all = append(all, lines("nft", "list", "tables")...)
	err := filepath.WalkDir("/sys/fs/cgroup", func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENODEV) {
			return nil // a parallel test has deleted the cgroup
		}
		if err == nil && entry.IsDir() && strings.Contains(entry.Name(), "cloister") {
			all = append(all, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
