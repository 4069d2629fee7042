package chaos

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestJob is the short version of TestWholeJob.
func TestJob(t *testing.T) { runJob(t, jobSize{trials: 100, images: 4, workers: 12, quota: 4}, 1) }

// TestWholeJob runs JOB_TRIALS trials, with a round of maintenance in each fifth. JOB_SEED repeats the trials of a run.
func TestWholeJob(t *testing.T) {
	runJob(t, jobSize{trials: setting(t, "JOB_TRIALS", 1500, strconv.Atoi), images: 50, workers: 18, quota: 6}, 5)
}

func runJob(t *testing.T, size jobSize, rounds int) {
	t.Helper()
	j := newJob(t, size)
	idle := j.measure()
	var steps []maintenance
	for n := range rounds {
		steps = append(steps, j.round(n)...)
	}
	results := j.run(steps)
	j.report(results)
	for _, r := range results {
		if r.Error != "" {
			j.fail(r)
		}
	}
	j.cleanUp(idle)
}

// round returns one of each kind of planned maintenance. Each round reboots another server, and installs another build.
func (j *job) round(n int) []maintenance {
	c := j.cluster
	return []maintenance{
		{"reload a standby and the leader", func() {
			j.cliOn(c.Others(j.leader())[0], "reload")
			j.cliOn(j.leader(), "reload")
		}},
		{"drain and reboot a server", func() {
			m := c.Servers[n%len(c.Servers)]
			j.drain(m)
			j.restart(m, m.Kill)
			j.cli("node", "uncordon", m.Name)
			j.awaitNode(m)
		}},
		{"add a node", j.addNode},
		{"upgrade all hosts", func() {
			next, _ := harness.Variant(j.t, j.t.TempDir(), string(rune('a'+n)))
			j.cli("upgrade", "--yes", "--to", next)
		}},
		{"move the leadership", func() { j.cli("server", "step-down") }},
		{"restart the leader", func() { j.restart(j.leader(), func() {}) }},
		{"drain and remove a node", func() {
			m := c.Nodes[0]
			j.fill(m)
			j.drain(m)
			j.cli("node", "rm", m.Name)
			m.Kill()
			c.Nodes = nil
		}},
	}
}

// restart stops and starts a server as the manual describes it for a host with a proxy.
func (j *job) restart(m *harness.Machine, meanwhile func()) {
	j.excluded.Store(m)
	j.cliOn(m, "down", "--wait-commands", "5m")
	meanwhile()
	j.cliOn(m, "resume")
	j.leader()
	j.excluded.Store(nil)
}

// lostNode matches the errors that blame the node. The SDK has its own text for the API's status 404.
var lostNode = regexp.MustCompile(`(?i)node (\S+ )?(has not responded|is not responding|is not connected|is unreachable|is down)|^SandboxNotFoundException: (paused )?sandbox \w+ not found$`)

// TestJobWithPowerLoss cuts the power of a node in the middle of a job, and boots it again near the end.
func TestJobWithPowerLoss(t *testing.T) {
	j := newJob(t, jobSize{trials: 120, images: 4, workers: 18, quota: 6})
	j.addNode()
	idle, victim, own := j.measure(), j.cluster.Nodes[0], map[string]bool{}
	results := j.run([]maintenance{
		{"let the builds finish", func() {}},
		{"cut a node's power", func() {
			j.fill(victim)
			j.cluster.Lab.Isolate(victim)                            // its connections get no reset
			j.must(syscall.Kill(daemonPID(victim), syscall.SIGKILL)) // first, so that it records nothing
			victim.Kill()
			records, err := readJournal(t.Context(), victim, t.TempDir())
			j.must(err)
			for i := range records {
				own[string(records[i].ID)] = !records[i].State.Ended()
			}
			j.cluster.Wait("the node to be down", func(ctx context.Context) bool {
				n, err := j.cluster.Node(ctx, victim)
				return err == nil && n.State == "down"
			})
		}},
		{"run without the node", func() {}},
		{"boot the node", func() { j.cluster.Lab.Rejoin(victim); j.cliOn(victim, "resume"); j.awaitNode(victim) }},
	})
	j.report(results)
	excused := 0
	for _, r := range results {
		switch {
		case r.Error == "":
		case !r.Wrong && lostNode.MatchString(r.Error) && slices.ContainsFunc(r.Sandboxes, func(id string) bool { return own[id] }):
			excused++
		default:
			j.fail(r)
		}
	}
	if excused == 0 {
		t.Error("no trial failed with the node")
	}
	j.cleanUp(idle)
}
