package hosts_test

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	allocate = "dd if=/dev/zero of=/dev/null bs=%dM count=1 iflag=fullblock status=none"
	spin     = "while :; do :; done"
)

// plantedJob runs the trials of a job, and remembers which disturbances it has planted in each.
type plantedJob struct {
	*harness.Cluster
	t *testing.T

	mu      sync.Mutex
	planted map[string]string
}

func (j *plantedJob) start(m *harness.Machine, kind string, change func(*client.CreateSandboxRequest)) string {
	req := client.CreateSandboxRequest{
		TimeoutSeconds: 900, Resources: client.Resources{MilliCPU: 1000, MemoryBytes: 128 << 20, DiskBytes: 256 << 20}, Metadata: map[string]string{"job": "eval"},
	}
	if m != nil {
		req.Metadata["cloister.dev/node-selector"] = "host=" + m.Name
	}
	if change != nil {
		change(&req)
	}
	s, err := j.Client().CreateSandbox(j.t.Context(), req)
	if err != nil {
		j.t.Error(err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if kind != "" {
		j.planted[s.ID] = kind
	}
	return s.ID
}

func (j *plantedJob) exec(id, script string) (code int) {
	_, code = j.Server.CLI(j.t.Context(), "sandbox", "exec", id, "--", "bash", "-c", script)
	return code
}

func (j *plantedJob) kill(id string) {
	if err := j.Client().KillSandbox(j.t.Context(), id); err != nil {
		j.t.Error(err)
	}
}

func (j *plantedJob) record(id string) client.SandboxRecord {
	j.t.Helper()
	r, err := j.Client().GetSandboxRecord(j.t.Context(), id)
	if err != nil {
		j.t.Fatal(err)
	}
	return r
}

// trial runs the trial with a number. Every fourth of the undisturbed ones gives a wrong answer.
func (j *plantedJob) trial(n int) {
	kind, script := "", fmt.Sprintf("exit %d", n%4/3)
	switch n % 20 {
	case 0:
		kind, script = "out_of_memory", fmt.Sprintf(allocate, 400)
	case 1:
		kind, script = "denied", "echo >/dev/tcp/192.0.2.1/443"
	}
	if n < 2 {
		kind, script = "disk_full", "cat /dev/zero >~/fill"
	} else if n == 2 { // no sample sees it
		kind, script = "disk_full", "cat /dev/zero 2>&3 >~/fill || ! rm ~/fill"
	}
	id := j.start(nil, kind, func(req *client.CreateSandboxRequest) {
		if req.Egress.Deny = []string{"0.0.0.0/0"}; n/20%3 == 1 || n == 1 {
			req.Metadata["cloister.dev/engine"] = "container"
		}
	})
	if code := j.exec(id, "exec 3>&2 2>/dev/null; "+script); (code != 0) != (kind != "" || n%4 == 3) {
		j.t.Errorf("trial %d, %s: exit code %d", n, script, code)
	}
	j.kill(id)
}

// starve runs many more busy sandboxes than there are CPUs, until each has waited long.
func (j *plantedJob) starve(m *harness.Machine) (trials int) {
	ids := make([]string, 5*runtime.NumCPU())
	for i := range ids {
		ids[i] = j.start(m, "starved", nil)
	}
	for _, id := range ids {
		j.exec(id, "("+spin+") >/dev/null 2>&1 &")
	}
	for _, id := range ids {
		j.Wait("a long wait for a CPU", func(ctx context.Context) bool {
			samples, _ := j.Client().GetSandboxMetrics(ctx, id, time.Time{}, time.Time{})
			return len(samples) > 0 && samples[len(samples)-1].CPUWaitedSeconds > 8
		})
	}
	var kills sync.WaitGroup
	for _, id := range ids {
		kills.Go(func() { j.kill(id) })
	}
	kills.Wait()
	return len(ids)
}

// TestReportNamesTheDisturbedTrials runs a job of 200 trials, and expects a report of exactly those in which it has planted a disturbance.
func TestReportNamesTheDisturbedTrials(t *testing.T) {
	const trials = 200
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Tree: harness.TinyTree(t, "dd"), Flags: harness.ContainerFlags("default")})
	j := &plantedJob{Cluster: c, t: t, planted: map[string]string{}}
	for _, m := range c.Nodes {
		if out, code := c.Server.CLI(t.Context(), "node", "label", m.Name, "host="+m.Name); code != 0 {
			t.Fatal(out)
		}
	}
	done := j.starve(c.Nodes[0])
	lost := []string{j.start(c.Nodes[1], "lost", nil), j.start(c.Nodes[1], "lost", nil)}
	var workers errgroup.Group
	workers.SetLimit(2)
	for n := range trials - done - len(lost) {
		workers.Go(func() error { j.trial(n); return nil })
	}
	_ = workers.Wait()
	c.Wait("the ends of the trials", func(ctx context.Context) bool {
		r, err := c.Client().GetReport(ctx, client.RecordOptions{})
		return err == nil && r.Sandboxes > trials && r.Active == len(lost)
	})
	c.Nodes[1].Kill()
	j.kill(lost[0])
	c.Wait("the loss", func(ctx context.Context) bool { return state(ctx, c.Server, lost[1]) == "lost" })

	var report struct {
		client.Report
		Records []client.SandboxRecord `json:"records"`
	}
	out, _ := c.Server.CLI(t.Context(), "report", "-m", "job=eval", "-o", "json")
	if err := json.Unmarshal([]byte(out), &report); err != nil {
		t.Fatal(err)
	}
	named := map[string]string{}
	for _, r := range report.Disturbed {
		for _, d := range r.Disturbances {
			named[r.ID] = strings.TrimSpace(named[r.ID] + " " + d.Kind)
		}
	}
	if diff := cmp.Diff(j.planted, named); diff != "" {
		t.Errorf("disturbed trials (-planted +named):\n%s", diff)
	}
	if report.Sandboxes != trials || len(report.Records) != trials || report.Incomplete != len(lost) || report.Active != 0 {
		t.Errorf("%d sandboxes, %d records, %d incomplete, %d active", report.Sandboxes, len(report.Records), report.Incomplete, report.Active)
	}
	out, _ = c.Server.CLI(t.Context(), "report", "-m", "job=eval", "--since", "1h")
	if t.Log("\n" + out); !strings.HasPrefix(out, fmt.Sprintf("Disturbed: %d of %d", len(named), trials)) || !strings.Contains(out, "192.0.2.1:443") {
		t.Error("the report does not start with the disturbed trials, or does not name the denied address")
	}
}

// TestRecordFollowsItsSandbox takes a sandbox through a crash of its daemon, a move, a pause and a restart of the server.
func TestRecordFollowsItsSandbox(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Tree: harness.TinyTree(t, "dd")})
	j := &plantedJob{Cluster: c, t: t}
	if out, code := c.Server.CLI(t.Context(), "project", "command-text", "default", "on"); code != 0 {
		t.Fatal(out)
	}
	id := sandboxOn(t, c, c.Nodes[0]).ID
	j.exec(id, fmt.Sprintf(allocate, 150))
	j.exec(id, "ulimit -t 1; "+spin)
	c.Nodes[0].Signal(syscall.SIGKILL)
	c.Nodes[0].Again()
	c.Wait("the adoption", func(ctx context.Context) bool {
		events, _ := c.Client().ListEvents(ctx, client.ListEventsOptions{Type: "adopted"})
		return len(events) > 0
	})
	for _, args := range [][]string{{"node", "drain", c.Nodes[0].Name}, {"sandbox", "exec", id, "--", "bash", "-c", "ulimit -t 1; " + spin}, {"sandbox", "pause", id}} {
		c.Server.CLI(t.Context(), args...)
	}
	j.kill(id)
	if r := j.record(id); r.End != "killed" {
		t.Errorf("right after the kill: %+v", r)
	}
	c.Server.Signal(syscall.SIGTERM)
	c.Server.Again()
	var r client.SandboxRecord
	c.Wait("the record", func(ctx context.Context) (ok bool) {
		r, _ = c.Client().GetSandboxRecord(ctx, id)
		return r.CPUSeconds >= 1.8 // each limit of a second has the resolution of a clock tick
	})
	if r.Moves != 1 || c.Machine(r.NodeID) != c.Nodes[1] || r.Incomplete != "" || len(r.Disturbances) != 0 || r.CreateWaitSeconds <= 0 || r.PeakMemoryBytes < 120<<20 {
		t.Errorf("%+v", r)
	}
	if got := r.Commands; got.Total != 3 || got.Failed != 2 || got.Partial || len(got.Latest) != 3 || got.Latest[2].Text != "ulimit -t 1; "+spin {
		t.Errorf("commands: %+v", got)
	}
	out, code := c.Server.CLI(t.Context(), "sandbox", "show", id)
	if _, withFlag := c.Server.CLI(t.Context(), "sandbox", "show", id, "--record"); code == 0 || withFlag != 0 || !strings.Contains(out, "as reported by the guest") {
		t.Errorf("sandbox show exits with %d, and with %d for --record", code, withFlag)
	}
	t.Log("\n" + out)
}

// A client loses its command when the proxy stops or crashes, although the command itself ends well.
func TestRecordShowsABrokenStream(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: []string{"--shutdown-grace", "1s"}})
	j := &plantedJob{Cluster: c, t: t}
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		id := strings.TrimSpace(mustRun(t, c.Server, "sandbox", "create"))
		wait := openCommand(t, c.Server, accessTokenFor(t, c.Server, c.AdminKey(), id), id)
		c.Server.Signal(sig)
		if wait() {
			t.Fatalf("the command has survived the signal %q", sig)
		}
		c.Server.Again()
		c.Wait("the sandbox", func(context.Context) bool { return j.exec(id, ">/tmp/stop; sleep 0.5") == 0 })
		j.kill(id)
		if d := j.record(id).Disturbances; len(d) != 1 || d[0].Kind != "disconnected" {
			t.Errorf("after the signal %q: %+v", sig, d)
		}
	}
}
