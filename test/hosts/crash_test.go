package hosts_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/harness"
)

// content maps the name of each acknowledged file in a sandbox to its hash.
type content map[string]string

// subject is a sandbox that belongs to one worker.
type subject struct {
	id    string
	holds content
	// snapshots are the acknowledged snapshots with their expected content.
	snapshots map[string]content
	// names are the requested snapshots. An unacknowledged one may exist or not, but must never be incomplete.
	names []string
	done  map[string]int
}

// durationFromEnv reads a test's duration from an environment variable.
func durationFromEnv(t *testing.T, name string, usual time.Duration) time.Duration {
	t.Helper()
	text := os.Getenv(name) //nolint:forbidigo // a setting of the test
	if text == "" {
		return usual
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// TestCrashConsistency kills the daemon at random times during writes, pauses, resumes, snapshots and template builds. Afterwards, each
// object must be entirely in its old or its new state, and nothing may leak.
func TestCrashConsistency(t *testing.T) {
	seed := seedtest.Seed(t, "CRASH_SEED")
	d := harness.New(t, "--pool-min", "1", "--pool-max", "2")
	d.Up()
	node := nodeOf(t, d)
	var subjects []*subject
	for range 3 {
		s := &subject{id: create(t, d).ID, holds: content{}, snapshots: map[string]content{}, done: map[string]int{}}
		run(t, d, s.id, "sleep 36000 </dev/null >/dev/null 2>&1 & echo $! > pid")
		subjects = append(subjects, s)
	}
	ctx, cancel := context.WithTimeout(t.Context(), durationFromEnv(t, "CRASH", 30*time.Second))
	defer cancel()
	var wg sync.WaitGroup
	for i, s := range subjects {
		wg.Go(func() { s.work(ctx, d, rand.New(rand.NewPCG(seed, uint64(i)))) })
	}
	b := &builds{done: map[string]string{}}
	wg.Go(func() { b.work(ctx, d) })
	kills := killAtRandom(ctx, d, rand.New(rand.NewPCG(seed, 1000)))
	wg.Wait()
	for _, s := range subjects {
		t.Logf("%s: %v", s.id, s.done)
		s.check(t, d)
	}
	t.Logf("%d kills of the daemon, %d builds", kills, len(b.done))
	b.check(t, d)
	deleteAll(t, d, subjects, b)
	if out, code := d.CLI(t.Context(), append([]string{"down", "--purge"}, d.Flags...)...); code != 0 {
		t.Errorf("down --purge: exit code %d: %s", code, out)
	}
	if left := daemonResources(t, d, node); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// killAtRandom kills and restarts the daemon until ctx is done. It returns the number of kills.
func killAtRandom(ctx context.Context, d *harness.Daemon, rng *rand.Rand) int {
	for kills := 0; ; kills++ {
		pause(ctx, time.Duration(100+rng.IntN(2500))*time.Millisecond)
		if ctx.Err() != nil {
			return kills
		}
		d.Signal(syscall.SIGKILL)
		d.Up()
	}
}

// work runs random operations on a sandbox until ctx is done. It tolerates errors, because the daemon may be down.
func (s *subject) work(ctx context.Context, d *harness.Daemon, rng *rand.Rand) {
	for n := 0; ctx.Err() == nil; n++ {
		callCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		what, err := "write", error(nil)
		switch p := rng.IntN(10); {
		case p < 4:
			err = s.write(callCtx, d, "file"+strconv.Itoa(n))
		case p < 6:
			what = "pause"
			_, err = d.Client().PauseSandbox(callCtx, s.id, "memory")
		case p < 8:
			what = "resume"
			_, err = d.Client().ResumeSandbox(callCtx, s.id, client.ResumeSandboxRequest{TimeoutSeconds: 900})
		case len(s.snapshots) < 6:
			what, err = "snapshot", s.snapshot(callCtx, d, fmt.Sprintf("crash-%s-%d", s.id, n))
		}
		cancel()
		if err != nil {
			what += " (not acknowledged)"
			pause(ctx, 20*time.Millisecond)
		}
		s.done[what]++
	}
}

// write creates a file of random bytes, and records its hash once the write is acknowledged.
func (s *subject) write(ctx context.Context, d *harness.Daemon, name string) error {
	out, code := d.CLI(ctx, "sandbox", "exec", s.id, "head -c 300000 /dev/urandom > "+name+" && sync && sha256sum "+name)
	hash, _, found := strings.Cut(out, " ")
	if code != 0 || !found {
		return fmt.Errorf("exit code %d", code)
	}
	s.holds[name] = hash
	return nil
}

func (s *subject) snapshot(ctx context.Context, d *harness.Daemon, name string) error {
	s.names = append(s.names, name)
	_, err := d.Client().CreateSnapshot(ctx, s.id, client.CreateSnapshotRequest{Name: name})
	if err == nil {
		s.snapshots[name] = maps.Clone(s.holds)
	}
	return err
}

// check compares the acknowledged state with the actual state.
func (s *subject) check(t *testing.T, d *harness.Daemon) {
	t.Helper()
	c := d.Client()
	got, err := c.GetSandbox(t.Context(), s.id)
	if err != nil || (got.State != "running" && got.State != "paused") {
		t.Errorf("sandbox %s is %s (%s), %v; want it running or paused", s.id, got.State, got.Reason, err)
		return
	}
	if got.State == "paused" {
		if _, err := c.ResumeSandbox(t.Context(), s.id, client.ResumeSandboxRequest{TimeoutSeconds: 900}); err != nil {
			t.Errorf("resume %s: %v", s.id, err)
			return
		}
	}
	s.holds.check(t, d, s.id)
	if out, code := d.CLI(t.Context(), "sandbox", "exec", s.id, "kill -0 $(cat pid)"); code != 0 {
		t.Errorf("sandbox %s: the process started at creation is gone: %s", s.id, out)
	}
	known := map[string]bool{}
	for snap, err := range c.AllSnapshots(t.Context(), client.ListSnapshotsOptions{SandboxID: s.id, Limit: 100}) {
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range snap.Names {
			known[strings.TrimSuffix(name, ":default")] = true
		}
	}
	for _, name := range s.names {
		must, acknowledged := s.snapshots[name]
		if !acknowledged && !known[name] {
			continue
		}
		made, err := c.CreateSandbox(t.Context(), client.CreateSandboxRequest{Template: name, TimeoutSeconds: 300})
		if err != nil {
			t.Errorf("create from snapshot %s (acknowledged: %v): %v", name, acknowledged, err)
			continue
		}
		must.check(t, d, made.ID)
		if err := c.KillSandbox(t.Context(), made.ID); err != nil {
			t.Error(err)
		}
	}
}

// check compares the files of a sandbox with their hashes.
func (c content) check(t *testing.T, d *harness.Daemon, id string) {
	t.Helper()
	if len(c) == 0 {
		return
	}
	names := slices.Sorted(maps.Keys(c))
	out, code := d.CLI(t.Context(), "sandbox", "exec", id, "sha256sum "+strings.Join(names, " "))
	if code != 0 {
		t.Errorf("sandbox %s: exit code %d: %s", id, code, out)
	}
	for i, line := range strings.Split(strings.TrimSpace(out), "\n") {
		if hash, _, _ := strings.Cut(line, " "); i < len(names) && hash != c[names[i]] {
			t.Errorf("sandbox %s: %s has hash %s, want %s", id, names[i], hash, c[names[i]])
		}
	}
}

// builds are the template builds that one worker requested.
type builds struct {
	// done maps each build's name to the text in its template. unsure has the builds whose start was not acknowledged.
	done   map[string]string
	unsure []string
}

func (b *builds) work(ctx context.Context, d *harness.Daemon) {
	for n := 0; ctx.Err() == nil; n++ {
		name := fmt.Sprintf("built-%d", n)
		callCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		c := d.Client()
		started, err := c.CreateTemplate(callCtx, client.CreateTemplateRequest{Name: name, FromTemplate: "base", Steps: []client.BuildStep{
			{Type: "RUN", Args: []string{"echo " + name + " > /tmp/one"}},
			{Type: "RUN", Args: []string{"head -c 2000000 /dev/urandom > /tmp/big; sha256sum /tmp/big > /tmp/sum"}},
		}})
		if err != nil {
			b.unsure = append(b.unsure, name)
			pause(ctx, 20*time.Millisecond)
			cancel()
			continue
		}
		b.done[name] = started.BuildID
		for _, err := range c.FollowBuild(callCtx, started.BuildID) {
			if err != nil {
				break // the daemon was killed; check verifies the outcome
			}
		}
		cancel()
	}
}

// check waits for all builds to finish, and verifies the templates that are ready.
func (b *builds) check(t *testing.T, d *harness.Daemon) {
	t.Helper()
	c := d.Client()
	ready := 0
	for name, id := range b.done {
		var last client.Build
		for got, err := range c.FollowBuild(t.Context(), id) {
			if err != nil {
				t.Errorf("build %s of %s: %v", id, name, err)
				break
			}
			last = got
		}
		switch last.State {
		case "failed":
			if last.Error == "" {
				t.Errorf("build %s of %s failed without an error message", id, name)
			}
		case "ready":
			ready++
			made, err := c.CreateSandbox(t.Context(), client.CreateSandboxRequest{Template: name, TimeoutSeconds: 300})
			if err != nil {
				t.Errorf("create from %s: %v", name, err)
				continue
			}
			if got := run(t, d, made.ID, "cat /tmp/one && sha256sum -c /tmp/sum"); !strings.HasPrefix(got, name+"\n") || !strings.HasSuffix(got, "OK") {
				t.Errorf("template %s contains %q", name, got)
			}
			if err := c.KillSandbox(t.Context(), made.ID); err != nil {
				t.Error(err)
			}
		default:
			t.Errorf("build %s of %s is %s; want it ready or failed", id, name, last.State)
		}
	}
	t.Logf("%d of %d builds ready", ready, len(b.done))
}

// deleteAll deletes all sandboxes, snapshots and templates. Any checkpoint that remains afterwards is a leak.
func deleteAll(t *testing.T, d *harness.Daemon, subjects []*subject, b *builds) {
	t.Helper()
	if out, code := d.CLI(t.Context(), "sandbox", "kill", "--all"); code != 0 {
		t.Errorf("kill --all: exit code %d: %s", code, out)
	}
	c := d.Client()
	for _, s := range subjects {
		for name := range s.snapshots {
			if err := c.DeleteSnapshot(t.Context(), name); err != nil {
				t.Errorf("delete snapshot %s: %v", name, err)
			}
		}
		for _, name := range s.names {
			_ = c.DeleteSnapshot(t.Context(), name) // an unacknowledged snapshot may not exist
		}
	}
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(b.done)), b.unsure) {
		_ = c.DeleteTemplate(t.Context(), name) // likewise
	}
	eventually(t, time.Minute, func() error {
		if left := checkpoints(t, d); len(left) > 0 {
			return fmt.Errorf("checkpoints that nobody has a name for: %v", left)
		}
		return nil
	})
}
