package hosts_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

// tenant uses a daemon as one project, which has the volume data.
type tenant struct {
	*client.Client

	t       *testing.T
	command []string
	// dir has a Dockerfile, and the file random.
	dir string
}

func newTenant(t *testing.T, d *harness.Daemon, project string, fileBytes int) *tenant {
	t.Helper()
	u := &tenant{Client: d.Client().WithProject(project), t: t, dir: t.TempDir(), command: []string{harness.Binary(t), "--data-dir", d.DataDir(), "--project", project}}
	data := make([]byte, fileBytes)
	_, _ = rand.Read(data)
	_, err := d.Client().CreateProject(t.Context(), client.CreateProjectRequest{Name: project})
	u.must(errors.Join(err, u.cli(t.Context(), "volume", "create", "data", "--shared"), os.WriteFile(u.dir+"/random", data, 0o600),
		os.WriteFile(u.dir+"/Dockerfile", []byte("FROM scratch\nARG N\nCOPY Dockerfile /\nRUN echo $N; head -c 8000000 /dev/urandom >/built\n"), 0o600)))
	return u
}

func (u *tenant) must(err error) {
	u.t.Helper()
	if err != nil {
		u.t.Fatal(err)
	}
}

func (u *tenant) cli(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, u.command[0], u.command[1:]...)
	cmd.Args = append(cmd.Args, args...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w: %s", args, err, out)
	}
	return nil
}

func (u *tenant) build(ctx context.Context, n int) error {
	return u.cli(ctx, "template", "build", u.dir, "--name", fmt.Sprint("built-", n), "--from-template", "base", "--build-arg", fmt.Sprint("N=", n))
}

// start creates a sandbox and runs a script in it.
func (u *tenant) start(req client.CreateSandboxRequest, script string) string {
	u.t.Helper()
	ctx, cancel := context.WithTimeout(u.t.Context(), 2*time.Minute)
	defer cancel()
	req.TimeoutSeconds = 3600
	box, err := u.CreateSandbox(ctx, req)
	u.must(err)
	u.must(u.cli(ctx, "sandbox", "exec", box.ID, script))
	return box.ID
}

// trial runs a sandbox through its life, and leaves nothing behind.
func (u *tenant) trial() {
	ctx, id := u.t.Context(), u.start(client.CreateSandboxRequest{}, "head -c 20000000 /dev/urandom >a && sha256sum a >sum")
	u.must(u.cli(ctx, "sandbox", "pause", id))
	u.must(u.cli(ctx, "sandbox", "resume", id))
	u.must(u.cli(ctx, "sandbox", "exec", id, "sha256sum -c sum"))
	u.must(u.cli(ctx, "sandbox", "snapshot", id, "--name", "result"))
	u.must(u.cli(ctx, "volume", "cp", u.dir+"/random", "data:/result"))
	u.must(errors.Join(u.KillSandbox(ctx, id), u.cli(ctx, "snapshot", "rm", "result")))
}

// demands starts guests that write and save recovery points, and returns the requests that take space. n numbers the calls of each.
func (u *tenant) demands(ctx context.Context, images []string) map[string]func(n int) error {
	const (
		fill  = "head -c 8000000 /dev/urandom >/dev/shm/a"
		write = `(n=0; while n=$((n+1)); do head -c 8000000 /dev/urandom >%s$n || sleep 1; done) </dev/null >/dev/null 2>&1 &`
	)
	var plain client.CreateSandboxRequest
	saved, forked, cycled := u.start(plain, fill), u.start(plain, fill), u.start(plain, fill)
	u.start(client.CreateSandboxRequest{Metadata: map[string]string{types.KeyCheckpointEvery: "1s"}}, fmt.Sprintf(write, "file"))
	u.start(client.CreateSandboxRequest{Volumes: []client.VolumeMount{{Volume: "data", Path: "/data"}}}, fmt.Sprintf(write, "/data/file"))
	return map[string]func(int) error{
		"upload":   func(n int) error { return u.cli(ctx, "volume", "cp", u.dir+"/random", fmt.Sprint("data:/upload", n)) },
		"snapshot": func(int) error { return u.cli(ctx, "sandbox", "snapshot", saved) },
		"pause and resume": func(int) error {
			return errors.Join(u.cli(ctx, "sandbox", "pause", cycled), u.cli(ctx, "sandbox", "resume", cycled))
		},
		"fork": func(int) error {
			forks, err := u.ForkSandbox(ctx, forked, client.ForkSandboxRequest{Count: 2})
			for _, f := range forks { // quotas limit the number of sandboxes
				if f.Sandbox != nil {
					err = errors.Join(err, u.KillSandbox(ctx, f.Sandbox.ID))
				}
			}
			return err
		},
		"build": func(n int) error { return u.build(ctx, n) },
		"pull":  func(n int) error { return u.cli(ctx, "template", "pull", images[n%len(images)]) },
	}
}

// TestGreedyProjectSparesItsNeighbor has one project take disk space in every way at once, while another runs trials.
func TestGreedyProjectSparesItsNeighbor(t *testing.T) {
	const reserve = 768 << 20
	d := harness.Start(t, "--storage", "image", "--storage-size", "1700MiB", "--reserved-disk", "768MiB", "--sandbox-disk", "128MiB", "--sandbox-memory", "256MiB",
		"--base-sources", "dir:"+harness.TinyTree(t, "tar"))
	greedy, neighbor, images := newTenant(t, d, "greedy", 32<<20), newTenant(t, d, "neighbor", 4<<20), pushTasks(t, 5, 8<<20)
	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	var refused sync.Map
	for kind, demand := range greedy.demands(ctx, images[1:]) {
		workers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				err := demand(n)
				if err == nil || ctx.Err() != nil {
					continue
				}
				if !strings.Contains(err.Error(), "reserved-disk") {
					t.Logf("%s: %v", kind, err)
				} else if _, before := refused.Swap(kind, true); !before {
					t.Logf("refused: %v", err)
				}
				pause(ctx, 200*time.Millisecond)
			}
		})
	}
	stopped := func() bool {
		status, err := d.Client().GetStatus(ctx)
		all := err == nil && status.Frozen > 0
		for _, kind := range []string{"upload", "snapshot", "pause and resume", "fork"} { // a build may wait instead, and a pull may be cached
			_, ok := refused.Load(kind)
			all = all && ok
		}
		return all
	}
	for deadline, inShortage := time.Now().Add(5*time.Minute), 0; inShortage < 4; neighbor.trial() {
		free := freeIn(t, filepath.Join(d.DataDir(), "node"))
		if t.Logf("%d MiB are free", free>>20); free < reserve/4 || time.Now().After(deadline) {
			t.Fatal("the greedy project was not stopped")
		}
		if stopped() {
			inShortage++
		}
	}
	neighbor.must(errors.Join(neighbor.build(ctx, 0), neighbor.cli(ctx, "template", "pull", images[0])))
	if frozen, err := neighbor.ListEvents(ctx, client.ListEventsOptions{Type: "frozen", Limit: 10}); err != nil || len(frozen) > 0 {
		t.Errorf("frozen neighbors: %v, %v", frozen, err)
	}
}

func TestLargeUploadTakesOnlyItsSize(t *testing.T) {
	d := harness.Start(t, "--storage", "image", "--storage-size", "3GiB", "--reserved-disk", "2GiB", "--pool-min", "0", "--pool-max", "0")
	u := newTenant(t, d, "ours", 300<<20)
	leaveFree(t, d.DataDir()+"/node", 2<<30+400<<20)
	u.must(u.cli(t.Context(), "volume", "cp", u.dir+"/random", "data:/large"))
}
