package hosts_test

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

// gvisorOf returns the gVisor version in a binary.
func gvisorOf(t *testing.T, path string) string {
	t.Helper()
	info, err := buildinfo.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range info.Deps {
		if m.Path == "gvisor.dev/gvisor" {
			return m.Version
		}
	}
	t.Fatalf("%s contains no gVisor", path)
	return ""
}

// gvisorUpdate is a cluster that is upgraded to a release with a newer gVisor.
type gvisorUpdate struct {
	*harness.Cluster

	t            *testing.T
	release      string // the commit of the old one
	program      string // of the new release
	older, newer string // gVisor versions
	bucket       gofakes3.Backend
}

func (u *gvisorUpdate) cli(args ...string) string {
	u.t.Helper()
	out, code := u.Server.CLI(u.t.Context(), args...)
	if code != 0 {
		u.t.Fatalf("%s: exit code %d, %s", strings.Join(args, " "), code, out)
	}
	return strings.TrimSpace(out)
}

// busy returns a sandbox with a workload and a file.
func (u *gvisorUpdate) busy(flags ...string) string {
	u.t.Helper()
	id := u.cli(append([]string{"sandbox", "create", "--timeout", "1h"}, flags...)...)
	work(u.t, u.Cluster, u.Server, id)
	u.cli("sandbox", "exec", "-u", "root", id, "echo disk > /on-disk")
	return id
}

// wantOn checks the binary of a sandbox's sentry process, and the sandbox's file.
func (u *gvisorUpdate) wantOn(id string, m *harness.Machine, version string) {
	u.t.Helper()
	if got := u.cli("sandbox", "exec", "-u", "root", id, "cat /on-disk"); got != "disk" {
		u.t.Errorf("sandbox %s has %q in its file", id, got)
	}
	pids := sentries(u.t, m.DataDir(), id)
	if len(pids) == 0 {
		u.t.Fatalf("sandbox %s does not run on %s", id, m.Name)
	}
	if got := gvisorOf(u.t, fmt.Sprintf("/proc/%d/exe", slices.Min(pids))); got != version {
		u.t.Errorf("sandbox %s runs on gVisor %s, want %s", id, got, version)
	}
}

// wantIntact checks that a sandbox has kept its memory and processes, on the older version.
func (u *gvisorUpdate) wantIntact(id string, m *harness.Machine) {
	u.t.Helper()
	checkWork(u.t, u.Cluster, u.Server, id)
	u.wantOn(id, m, u.older)
}

// hasOlder reports whether a node stores the older sentry.
func (u *gvisorUpdate) hasOlder(m *harness.Machine) bool {
	paths, _ := filepath.Glob(filepath.Join(m.DataDir(), "node", "bin", "cloister-sentry-*"))
	return slices.ContainsFunc(paths, func(path string) bool {
		info, err := buildinfo.ReadFile(path)
		return err == nil && strings.Contains(info.String(), u.older)
	})
}

func (u *gvisorUpdate) waitReady(m *harness.Machine) {
	u.t.Helper()
	u.Wait(m.Name+" to be ready", func(ctx context.Context) bool { return nodeState(ctx, u.Cluster, m) == "ready" })
}

// newNode adds a node that never had the older sentry.
func (u *gvisorUpdate) newNode(name string) *harness.Machine {
	u.t.Helper()
	m := u.Lab.Machine(name)
	m.Use(u.program)
	u.Nodes = append(u.Nodes, u.Join(m, "node"))
	u.waitReady(m)
	return m
}

// TestGVisorUpdate upgrades clusters of each release that has an older gVisor version.
func TestGVisorUpdate(t *testing.T) {
	for _, release := range harness.Releases() {
		if older, newer := harness.Release(t, release), harness.Binary(t); types.OlderGVisor(gvisorOf(t, older), gvisorOf(t, newer)) {
			t.Run(release, func(t *testing.T) { testGVisorUpdate(t, release, newer) })
		}
	}
}

func testGVisorUpdate(t *testing.T, release, newer string) {
	t.Helper()
	older := harness.Release(t, release)
	const bucketAt = "10.99.0.12:9000" // the address of the third host
	for name, tt := range map[string]struct {
		run   func(*gvisorUpdate)
		flags []string
	}{
		"in place": {run: updateInPlace},
		"moves":    {run: updateByMoves, flags: []string{"--snapshot-replicas", "1"}},
		"replica":  {run: updateWithReplica, flags: fastFailureFlags()},
		"bucket": {run: updateWithBucket, flags: fastFailureFlags(
			"--snapshot-replicas", "1", "--s3-endpoint", "http://"+bucketAt, "--s3-bucket", "kept", "--s3-access-key", "key", "--s3-secret-key", "secret",
		)},
	} {
		t.Run(name, func(t *testing.T) {
			u := &gvisorUpdate{t: t, release: release, program: newer, older: gvisorOf(t, older), newer: gvisorOf(t, newer)}
			u.Cluster = harness.NewCluster(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}, Program: older, Flags: tt.flags})
			u.bucket = u.ServeBucket(bucketAt)
			tt.run(u)
		})
	}
}

func updateInPlace(u *gvisorUpdate) {
	node, dockerfile := u.Nodes[0], filepath.Join(u.t.TempDir(), "Dockerfile")
	if err := os.WriteFile(dockerfile, []byte("FROM base\nUSER root\nRUN echo disk > /on-disk\n"), 0o600); err != nil {
		u.t.Fatal(err)
	}
	build := []string{"template", "build", dockerfile, "--name", "started", "--from-template", "base", "--start-cmd", "/bin/workload 1", "--ready-cmd", "true"}
	u.cli(build...)
	var volume []string
	if u.release != harness.Release01 {
		u.cli("volume", "create", "data", "--size", "64MiB")
		volume = []string{"--volume", "data:/data"}
	}
	running, paused, cold, files := u.busy(), u.busy(volume...), u.busy(), u.busy()
	u.cli("sandbox", "exec", "-u", "root", paused, "mkdir -p /data; echo volume > /data/file")
	u.cli("sandbox", "snapshot", running, "--name", "before")
	u.cli("sandbox", "pause", paused, cold)
	u.cli("sandbox", "pause", "--files", files)
	upgradeStopped(u.t, u.Cluster)

	u.wantOn(u.busy(), node, u.newer)
	u.wantIntact(running, node)
	u.cli("sandbox", "pause", running)
	u.cli("sandbox", "resume", running, paused, files)
	u.wantOn(files, node, u.newer)
	u.cli("sandbox", "rollback", running, "before")
	fork, restored := u.cli("sandbox", "fork", running, "--timeout", "1h"), u.cli("sandbox", "create", "-t", "before", "--timeout", "1h")
	for _, id := range []string{running, paused, fork, restored} {
		u.wantIntact(id, node)
	}
	started := u.cli("sandbox", "create", "-t", "started", "--timeout", "1h")
	u.wantOn(started, node, u.older)
	outdated := []string{running, paused, cold, fork, restored, started}
	status := u.cli("status")
	u.t.Log("\n" + status)
	for _, want := range append([]string{"8 in use", "snapshot before:default", "template started:default", u.older}, outdated...) {
		if !strings.Contains(status, want) {
			u.t.Errorf("status lacks %q", want)
		}
	}
	restartOutdated(u, outdated, cold)
	if got := u.cli("sandbox", "exec", "-u", "root", paused, "cat /data/file"); got != "volume" {
		u.t.Errorf("the volume has %q", got)
	}

	u.cli(build...)
	u.wantOn(u.cli("sandbox", "create", "-t", "started"), node, u.newer)
	u.cli("snapshot", "rm", "before")
	if status := u.cli("status"); strings.Contains(status, "older gVisor") {
		u.t.Errorf("status still reports an older gVisor:\n%s", status)
	}
}

// restartOutdated restarts the sandboxes, of which one is paused, and checks that each keeps its state and its end.
func restartOutdated(u *gvisorUpdate, ids []string, paused string) {
	before, err := u.Client().GetSandbox(u.t.Context(), ids[0])
	if got := strings.Fields(u.cli("sandbox", "restart", "--outdated", "--project", "all", "--yes")); err != nil || len(got) != len(ids) {
		u.t.Fatalf("restarted %v, want %v; %v", got, ids, err)
	}
	if after, err := u.Client().GetSandbox(u.t.Context(), ids[0]); err != nil || after.EndAt.Sub(before.EndAt).Abs() > time.Minute {
		u.t.Errorf("the expiry time moved from %s to %s; %v", before.EndAt, after.EndAt, err)
	}
	if got := state(u.t.Context(), u.Server, paused); got != "paused" {
		u.t.Errorf("the paused sandbox is %s", got)
	}
	u.cli("sandbox", "resume", paused)
	for _, id := range ids {
		u.wantOn(id, u.Nodes[0], u.newer)
	}
}

// updateByMoves drains the upgraded node, and then the node that took its sandboxes.
func updateByMoves(u *gvisorUpdate) {
	running, paused := u.busy(), u.busy()
	u.cli("sandbox", "snapshot", running, "--name", "before")
	u.cli("sandbox", "pause", paused)
	upgradeStopped(u.t, u.Cluster)
	for i := range 2 {
		to := u.newNode(fmt.Sprintf("new%d", i))
		drain(u.t, u.Cluster, u.Nodes[i])
		u.wantIntact(running, to)
	}
	u.cli("sandbox", "resume", paused)
	u.wantIntact(paused, u.Nodes[2])
	u.wantIntact(u.cli("sandbox", "create", "-t", "before"), u.Nodes[2])
}

// updateWithReplica loses the only node with the older sentry, and waits for the sentry to be deleted once nothing needs it.
func updateWithReplica(u *gvisorUpdate) {
	id := u.busy()
	upgradeStopped(u.t, u.Cluster)
	to := u.newNode("new")
	u.cli("sandbox", "pause", id)
	recoverOn(u, id, to)
	if !u.hasOlder(to) {
		u.t.Error("the older sentry is not in node/bin")
	}
	u.cli("sandbox", "restart", id)
	u.wantOn(id, to, u.newer)
	for deadline := time.Now().Add(10 * time.Minute); u.hasOlder(to); pause(u.t.Context(), time.Second) {
		if time.Now().After(deadline) {
			u.t.Fatal("the older sentry is not deleted")
		}
	}
}

func updateWithBucket(u *gvisorUpdate) {
	id := u.busy()
	u.cli("sandbox", "pause", id)
	upgradeStopped(u.t, u.Cluster)
	recoverOn(u, id, u.newNode("new"))
	u.cli("sandbox", "kill", id)
	u.Wait("an empty bucket", func(context.Context) bool {
		list, err := u.bucket.ListBucket("kept", nil, gofakes3.ListBucketPage{})
		return err == nil && len(list.Contents) == 0
	})
}

// recoverOn kills the node of a paused sandbox once it has a copy, and resumes it on another.
func recoverOn(u *gvisorUpdate, id string, to *harness.Machine) {
	u.Wait("a copy", func(context.Context) bool { return hasReplica(u.t, u.Cluster, id) })
	u.Nodes[0].Kill()
	u.Wait("the sandbox on "+to.Name, func(ctx context.Context) bool {
		got, err := u.Client().GetSandbox(ctx, id)
		return err == nil && got.State == "paused" && u.Machine(got.NodeID) == to
	})
	u.cli("sandbox", "resume", id)
	u.wantIntact(id, to)
}
