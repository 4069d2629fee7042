package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// recoveryLab is a cluster whose sandboxes run the workload.
type recoveryLab struct {
	*harness.Cluster
	t *testing.T
}

func newRecoveryLab(t *testing.T, nodes int) recoveryLab {
	t.Helper()
	return recoveryLab{harness.NewCluster(t, harness.Shape{Nodes: nodes, Programs: []string{workloadDir}, Flags: fastFailureFlags()}), t}
}

func (l recoveryLab) cli(args ...string) string {
	l.t.Helper()
	out, code := l.Server.CLI(l.t.Context(), args...)
	if code != 0 {
		l.t.Fatalf("cloister %s: exit code %d\n%s", strings.Join(args, " "), code, out)
	}
	return out
}

// start starts the workload in a new sandbox on a node.
func (l recoveryLab) start(m *harness.Machine, metadata map[string]string) string {
	l.t.Helper()
	id := sandboxWith(l.t, l.Cluster, m, metadata).ID
	work(l.t, l.Cluster, l.Server, id)
	return id
}

// await waits for a condition on a sandbox, and returns the sandbox.
func (l recoveryLab) await(id, what string, ok func(s *client.Sandbox) bool) (s client.Sandbox) {
	l.t.Helper()
	defer func() {
		if l.t.Failed() {
			l.t.Logf("%+v", s)
		}
	}()
	l.Wait(what, func(ctx context.Context) bool {
		var err error
		s, err = l.Client().GetSandbox(ctx, id)
		return err == nil && ok(&s)
	})
	return s
}

// runsAgain waits until a sandbox runs with its processes, once only, on another node than away.
func (l recoveryLab) runsAgain(id string, away *harness.Machine) client.Sandbox {
	l.t.Helper()
	s := l.await(id, "the sandbox to run again", func(s *client.Sandbox) bool { return s.State == "running" && l.Machine(s.NodeID) != away })
	l.Wait("its route", func(ctx context.Context) bool { _, err := ask(ctx, l.Server, id, "/ok"); return err == nil })
	checkWork(l.t, l.Cluster, l.Server, id)
	if got := slices.Compact(sentriesIn(l.t, l.Cluster, id)); len(got) != 1 {
		l.t.Errorf("sandbox %s runs on %v", id, got)
	}
	return s
}

// cycle pauses a sandbox, waits for its replica, and resumes it. It returns the time of the pause.
func (l recoveryLab) cycle(id string) time.Time {
	l.t.Helper()
	l.cli("sandbox", "pause", id)
	s := l.await(id, "the replica", func(*client.Sandbox) bool { return hasReplica(l.t, l.Cluster, id) })
	l.cli("sandbox", "resume", id, "--timeout", "15m")
	return s.PausedAt
}

// awaitReplicatedPoint waits until another node has a recovery point that is newer than now, and then stops the periodic ones.
func (l recoveryLab) awaitReplicatedPoint(id string, home *harness.Machine) {
	l.t.Helper()
	since := time.Now()
	l.await(id, "a recovery point", func(s *client.Sandbox) bool { return s.RecoveryPointAt.After(since) })
	l.cli("sandbox", "checkpoint-every", id, "1h")
	l.Wait("the replica of the point", func(context.Context) bool {
		own, _ := filepath.Glob(filepath.Join(home.DataDir(), "node", "snapshots", "pause-"+id+"-*"))
		return len(own) == 1 && slices.ContainsFunc(l.Nodes, func(m *harness.Machine) bool {
			_, err := os.Stat(filepath.Join(m.DataDir(), "node", "snapshots", filepath.Base(own[0])))
			return m != home && err == nil
		})
	})
}

// TestRecoveryPoints cuts a node's power twice. The first time it returns, and the second time an operator removes it.
func TestRecoveryPoints(t *testing.T) {
	l := newRecoveryLab(t, 2)
	victim := l.Nodes[0]
	l.cli("template", "checkpoint-every", "base", "1s")
	periodic := l.start(victim, nil)
	l.cli("template", "checkpoint-every", "base", "default")
	manual, killed := l.start(victim, nil), l.start(victim, map[string]string{client.CheckpointEveryKey: "1h"})
	pausedAt := l.cycle(manual)
	l.cycle(killed)

	stream := openRequest(t, l.Server, periodic)
	l.awaitReplicatedPoint(periodic, victim)
	select {
	case err := <-stream:
		t.Errorf("a recovery point closed a connection: %v", err)
	default:
	}

	victim.Kill()
	l.await(periodic, "the loss", func(s *client.Sandbox) bool { return s.State == "lost" })
	if _, err := l.Client().RecoverSandbox(t.Context(), manual, client.RecoverSandboxRequest{}); err == nil || !strings.Contains(err.Error(), "may still run") {
		t.Errorf("recovery while the node is only down: %v", err)
	}
	l.cli("sandbox", "kill", killed)
	victim.Again()
	s := l.runsAgain(periodic, nil)
	events := awaitEvents(l.Cluster, client.ListEventsOptions{SandboxID: periodic, Type: "recovered", Limit: 1})
	if want := s.RecoveredFrom.UTC().Format(time.RFC3339); s.RecoveredFrom.IsZero() || events[0].Fields["recovered_from"] != want {
		t.Errorf("event %+v; want the time %s", events[0], want)
	}
	l.await(manual, "the node's report", func(s *client.Sandbox) bool { return s.State == "lost" && !strings.Contains(s.Reason, "not responded") })
	if _, err := l.Client().ResumeSandbox(t.Context(), manual, client.ResumeSandboxRequest{}); err == nil || !strings.Contains(err.Error(), "sandbox recover") {
		t.Errorf("resume of a lost sandbox: %v; want the remedy", err)
	}
	l.cli("sandbox", "recover", manual)
	if s := l.runsAgain(manual, nil); !s.RecoveredFrom.Equal(pausedAt) {
		t.Errorf("recovered from %v; want the pause of %v", s.RecoveredFrom, pausedAt)
	}
	dropped(t, l.Cluster, victim, killed)

	l.cli("sandbox", "set-egress", periodic, "--no-internet") // after its point
	victim.Kill()
	l.Wait("the node to miss its heartbeats", func(ctx context.Context) bool { n, err := l.Node(ctx, victim); return err == nil && n.State != "ready" })
	l.cli("node", "rm", victim.Name) // before it is down
	l.Server.Signal(syscall.SIGKILL) // the recovery continues with the next process
	l.Server.Again()
	if s := l.runsAgain(periodic, victim); s.AllowInternet {
		t.Error("the recovery has reverted the outbound rules")
	}
	l.await(manual, "the point on the other node", func(s *client.Sandbox) bool { return s.State == "lost" && l.Machine(s.NodeID) == l.Nodes[1] })
	l.cli("sandbox", "recover", manual)
	l.runsAgain(manual, victim)
	if got := state(t.Context(), l.Server, killed); got != "" {
		t.Errorf("the killed sandbox is %s", got)
	}
}

// TestEvacuate evacuates an ephemeral node from its own host, and then the last node.
func TestEvacuate(t *testing.T) {
	l := newRecoveryLab(t, 1)
	stays, spot := l.Nodes[0], l.Join(l.Lab.Machine("spot"), "node", "--ephemeral")
	l.Nodes = append(l.Nodes, spot)
	l.Wait("the ephemeral node", func(ctx context.Context) bool { return nodeState(ctx, l.Cluster, spot) == "ready" })
	runs, paused := l.start(spot, nil), l.start(spot, nil)
	l.cli("sandbox", "pause", paused)

	if out, code := spot.CLI(t.Context(), "node", "evacuate", "--deadline", "2m"); code != 0 {
		t.Fatalf("evacuate: exit code %d\n%s", code, out)
	}
	l.runsAgain(runs, spot)
	l.Wait("the removal of the node", func(ctx context.Context) bool { _, err := l.Node(ctx, spot); return client.IsNotFound(err) })
	spot.Kill()
	l.await(paused, "the paused sandbox to stay paused", func(s *client.Sandbox) bool { return s.State == "paused" && !s.Interrupted })

	e, err := l.Client().EvacuateNode(t.Context(), stays.Name, client.EvacuateNodeRequest{})
	if err != nil || len(e.Sandboxes) > 0 || len(e.Remaining) != 2 || !strings.Contains(e.Remaining[0].Reason, "no other node") {
		t.Errorf("evacuation of the last node: %+v, %v", e, err)
	}
	if n, err := l.Node(t.Context(), stays); err != nil || n.State != "cordoned" {
		t.Errorf("the evacuated node is %q, %v", n.State, err)
	}
	l.cli("node", "uncordon", stays.Name)
	l.runsAgain(runs, spot)
	l.cli("sandbox", "resume", paused)
	l.runsAgain(paused, spot)
}
