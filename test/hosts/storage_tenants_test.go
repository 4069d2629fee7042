package hosts_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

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
	refuseAtOnce(t, d.Client(), project)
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

// occupy starts a sandbox that has some MiB of memory.
func (u *tenant) occupy(mib int64) {
	u.start(client.CreateSandboxRequest{Resources: client.Resources{MemoryBytes: 3 * mib << 20}}, fmt.Sprintf("dd if=/dev/zero of=/dev/shm/a bs=1M count=%d", mib))
}

// allocate creates a sandbox that takes memory, and leaves it behind. One command takes too little to exhaust the node, so that a starved
// daemon does not fail the test.
func (u *tenant) allocate(ctx context.Context) error {
	box, err := u.CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 3600, Resources: client.Resources{MemoryBytes: 512 << 20}})
	for n := 0; err == nil && n < 10; n++ {
		short, cancel := context.WithTimeout(ctx, time.Minute) // a pause holds the command
		err = u.cli(short, "sandbox", "exec", box.ID, fmt.Sprintf("cd /dev/shm; [ -e a ] || head -c 3M /dev/urandom >a; cat%s >%d", strings.Repeat(" a", 8), n))
		cancel()
	}
	return err
}

// resumeAll resumes the sandboxes that the node has paused, and kills those that it rejects.
func (u *tenant) resumeAll(ctx context.Context) error {
	paused, _, err := u.ListSandboxes(ctx, client.ListSandboxesOptions{States: []string{"paused"}})
	for _, box := range paused {
		if refusal := u.cli(ctx, "sandbox", "resume", box.ID); refusal != nil {
			err = errors.Join(err, refusal, u.KillSandbox(ctx, box.ID))
		}
	}
	pause(ctx, 100*time.Millisecond)
	return err
}

// stallLayers returns other names for the images of one registry. Under those, their layers never arrive.
func stallLayers(t *testing.T, images []string) (stalled []string) {
	t.Helper()
	host, _, _ := strings.Cut(strings.TrimPrefix(images[0], "docker://"), "/")
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: host})
	proxy.ModifyResponse = func(resp *http.Response) error {
		if resp.ContentLength > 64<<10 {
			<-t.Context().Done()
		}
		return nil
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	for _, image := range images {
		stalled = append(stalled, strings.Replace(image, host, server.Listener.Addr().String(), 1))
	}
	return stalled
}

// crowds starts guests that spin, and returns the requests that take memory and the slots of a daemon with two CPUs.
func (u *tenant) crowds(ctx context.Context, images []string) map[string]func(n int) error {
	for range 2 {
		u.start(client.CreateSandboxRequest{Resources: client.Resources{MilliCPU: 500}}, "(while :; do :; done) </dev/null >/dev/null 2>&1 &")
	}
	u.must(os.WriteFile(u.dir+"/Dockerfile", []byte("FROM scratch\nARG N\nRUN echo $N; sleep 3600\n"), 0o600))
	all := map[string]func(int) error{"resume": func(int) error { return u.resumeAll(ctx) }}
	for i := range 2 {
		all[fmt.Sprint("allocate ", i)] = func(int) error { return u.allocate(ctx) }
	}
	for i := range 3 {
		all[fmt.Sprint("build ", i)] = func(n int) error { return u.build(ctx, 3*n+i) }
		all[fmt.Sprint("create ", i)] = func(int) error {
			box, err := u.CreateSandbox(ctx, client.CreateSandboxRequest{})
			if err != nil {
				return err
			}
			return u.KillSandbox(ctx, box.ID)
		}
	}
	for i, image := range stallLayers(u.t, images) {
		all[fmt.Sprint("pull ", i)] = func(int) error { return u.cli(ctx, "template", "pull", image) }
	}
	return all
}

// flood repeats each demand until the test ends, and returns whether all the given kinds have been refused with the name of a setting.
func flood(t *testing.T, setting string, demands map[string]func(n int) error) (refused func(kinds ...string) bool) {
	t.Helper()
	ctx := t.Context()
	var workers sync.WaitGroup
	t.Cleanup(workers.Wait)
	var seen sync.Map
	for kind, demand := range demands {
		workers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				err := demand(n)
				if err == nil || ctx.Err() != nil {
					continue
				}
				if !strings.Contains(err.Error(), setting) {
					t.Logf("%s: %v", kind, err)
				} else if _, before := seen.Swap(kind, true); !before {
					t.Logf("refused: %v", err)
				}
				pause(ctx, 200*time.Millisecond)
			}
		})
	}
	return func(kinds ...string) bool {
		return !slices.ContainsFunc(kinds, func(kind string) bool { _, ok := seen.Load(kind); return !ok })
	}
}

// outlast runs trials until some have started while stopped was true, and then builds and pulls. The node must not stop any of its sandboxes.
func (u *tenant) outlast(trials int, image string, stopped func() bool) {
	ctx := u.t.Context()
	for deadline := time.Now().Add(5 * time.Minute); trials > 0; u.trial() {
		if time.Now().After(deadline) {
			u.t.Fatal("the greedy project was not stopped")
		}
		if stopped() {
			trials--
		}
	}
	waiting, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	u.must(errors.Join(u.build(waiting, 0), u.cli(waiting, "template", "pull", image)))
	for _, kind := range []string{"frozen", "paused"} {
		events, err := u.ListEvents(ctx, client.ListEventsOptions{Type: kind, Limit: 100})
		u.must(err)
		for _, e := range events {
			if kind == "frozen" || strings.Contains(e.Message, "low on") {
				u.t.Errorf("the node has stopped a neighbor: %+v", e)
			}
		}
	}
}

// TestGreedyProjectSparesItsNeighbor has one project take a resource in every way at once, while another runs trials.
func TestGreedyProjectSparesItsNeighbor(t *testing.T) {
	t.Run("disk", func(t *testing.T) {
		const reserve = 768 << 20
		d := harness.Start(t, "--storage", "image", "--storage-size", "1700MiB", "--reserved-disk", "768MiB", "--sandbox-disk", "128MiB", "--sandbox-memory", "256MiB",
			"--base-sources", "dir:"+harness.TinyTree(t, "tar"))
		greedy, neighbor, images := newTenant(t, d, "greedy", 32<<20), newTenant(t, d, "neighbor", 4<<20), pushTasks(t, 5, 8<<20)
		refused := flood(t, "reserved-disk", greedy.demands(t.Context(), images[1:]))
		neighbor.outlast(4, images[0], func() bool {
			free := freeIn(t, filepath.Join(d.DataDir(), "node"))
			if t.Logf("%d MiB are free", free>>20); free < reserve/4 {
				t.Fatal("the greedy project has used up the reserve")
			}
			status, err := d.Client().GetStatus(t.Context())
			return err == nil && status.Frozen > 0 && refused("upload", "snapshot", "pause and resume", "fork") // a build may wait instead, and a pull may be cached
		})
	})
	t.Run("memory and CPU", func(t *testing.T) {
		var info unix.Sysinfo_t
		if err := unix.Sysinfo(&info); err != nil {
			t.Fatal(err)
		}
		t.Setenv("GOMAXPROCS", "2") // the daemon's build slots
		d := harness.Start(t, "--reserved-memory", fmt.Sprintf("%dMiB", info.Totalram>>20-2048), "--overcommit-memory", "16", "--starts-at-once", "1",
			"--sandbox-disk", "128MiB", "--sandbox-memory", "256MiB", "--base-sources", "dir:"+harness.TinyTree(t, "tar", "dd"))
		greedy, neighbor := newTenant(t, d, "greedy", 0), newTenant(t, d, "neighbor", 4<<20)
		images := pushTasks(t, 6, 1<<20)
		neighbor.occupy(700) // the largest sandbox
		greedy.occupy(750)
		refused := flood(t, "reserved-memory", greedy.crowds(t.Context(), images[1:]))
		neighbor.outlast(2, images[0], func() bool { return refused("create 0") })
		eventually(t, 5*time.Minute, func() error {
			if !refused("resume") {
				return errors.New("no resume of the greedy project was refused")
			}
			return nil
		})
	})
}

func TestLargeUploadTakesOnlyItsSize(t *testing.T) {
	d := harness.Start(t, "--storage", "image", "--storage-size", "3GiB", "--reserved-disk", "2GiB", "--pool-min", "0", "--pool-max", "0")
	u := newTenant(t, d, "ours", 300<<20)
	leaveFree(t, d.DataDir()+"/node", 2<<30+400<<20)
	u.must(u.cli(t.Context(), "volume", "cp", u.dir+"/random", "data:/large"))
}

// TestVolumeWriterSparesTheReserve appends to a large file, for which XFS would preallocate its size again. The daemon then restarts.
func TestVolumeWriterSparesTheReserve(t *testing.T) {
	const reserve = 400 << 20
	d := harness.Start(t, "--storage", "image", "--storage-size", "1GiB", "--reserved-disk", "400MiB", "--sandbox-disk", "1GiB", "--pool-min", "0", "--pool-max", "0")
	greedy, neighbor := newTenant(t, d, "greedy", 1), newTenant(t, d, "neighbor", 1)
	id := neighbor.start(client.CreateSandboxRequest{}, "true")
	writer := greedy.start(client.CreateSandboxRequest{Volumes: []client.VolumeMount{{Volume: "data", Path: "/data"}}},
		"(sleep 3; head -c 400M /dev/zero; while head -c 4M /dev/zero; do sleep 0.3; done) </dev/null >/data/large 2>/dev/null &")
	eventually(t, 3*time.Minute, func() error {
		s, err := greedy.GetSandbox(t.Context(), writer)
		if err == nil && !strings.Contains(s.Reason, "volumes: data") {
			err = fmt.Errorf("the writer is %s (%s); want it frozen for its volume", s.State, s.Reason)
		}
		return err
	})
	if free := freeIn(t, filepath.Join(d.DataDir(), "node")); free < reserve*2/3 {
		t.Errorf("%d MiB of the reserve are left", free>>20)
	}
	d.Signal(syscall.SIGTERM)
	d.Up()
	eventually(t, time.Minute, func() error { return neighbor.cli(t.Context(), "sandbox", "pause", id) })
	neighbor.must(neighbor.cli(t.Context(), "sandbox", "resume", id))
	neighbor.trial()
}
