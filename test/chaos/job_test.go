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
func TestJob(t *testing.T) { runJob(t, jobSize{trials: 240, images: 6, workers: 12}, 1) }

// TestWholeJob runs JOB_TRIALS trials, with a round of maintenance in each fifth. JOB_SEED repeats the trials of a run.
func TestWholeJob(t *testing.T) {
	runJob(t, jobSize{trials: setting(t, "JOB_TRIALS", 5000, strconv.Atoi), images: 50, workers: 32}, 5)
}

func runJob(t *testing.T, size jobSize, rounds int) {
	t.Helper()
	j := newJob(t, size)
	idle := j.measure()
	var steps []maintenance
	for range rounds {
		steps = append(steps, j.round()...)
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

// round returns one of each kind of planned maintenance. It never restarts the first node or the proxy, so that their leaks add up.
func (j *job) round() []maintenance {
	c := j.cluster
	restart := func(m *harness.Machine, flags ...string) { m.Signal(syscall.SIGTERM); m.Again(flags...) }
	return []maintenance{
		{"drain a node", func() { j.drain(c.Nodes[0]); j.cli("node", "uncordon", c.Nodes[0].Name) }},
		{"restart a node's daemon", func() { restart(c.Nodes[1]); j.awaitNode(c.Nodes[1]) }},
		{"move the leadership", func() { j.cli("server", "step-down"); c.Leader() }},
		{"drain and reboot a node", func() {
			m := c.Nodes[2]
			j.drain(m)
			m.Signal(syscall.SIGTERM)
			m.Kill()
			m.Again()
			j.cli("node", "uncordon", m.Name)
			j.awaitNode(m)
		}},
		{"add a node", j.addNode},
		{"restart the leader", func() { restart(c.Leader(), "--server-only"); c.Leader() }},
		{"drain and remove a node", func() {
			m := c.Nodes[1]
			j.drain(m)
			j.cli("node", "rm", m.Name)
			m.Kill()
			c.Nodes = slices.Delete(c.Nodes, 1, 2)
		}},
	}
}

// lostNode matches the errors that blame the node. The SDK has its own texts for the API's status 404, and for a download that breaks off.
var lostNode = regexp.MustCompile(`(?i)node (\S+ )?(has not responded|is not responding|is not connected|is unreachable|is down)|^SandboxNotFoundError: (paused )?sandbox \w+ not found$|^SandboxNotRunningError: terminated:`)

// TestJobWithPowerLoss cuts the power of a node in the middle of a job, and boots it again near the end.
func TestJobWithPowerLoss(t *testing.T) {
	j := newJob(t, jobSize{trials: 320, images: 10, workers: 32})
	idle, victim, own := j.measure(), j.cluster.Nodes[1], map[string]bool{}
	results := j.run([]maintenance{
		{"let the builds finish", func() {}},
		{"cut a node's power", func() {
			j.cluster.Lab.Isolate(victim)  // its connections get no reset
			victim.Signal(syscall.SIGKILL) // first, so that it records nothing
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
		{"boot the node", func() { j.cluster.Lab.Rejoin(victim); victim.Again(); j.awaitNode(victim) }},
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
