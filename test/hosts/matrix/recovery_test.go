package matrix_test

import (
	"context"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
)

// reboot saves the sandboxes as a shutdown does, and restarts the host. The other node is cordoned, so they wait for it.
func reboot(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	if _, err := s.cluster.Client().EvacuateNode(t.Context(), s.cluster.Nodes[0].Name, client.EvacuateNodeRequest{}); err != nil {
		return nil, err
	}
	cutPower(t, s)
	return s, nil
}

// saveRecoveryPoint waits for a periodic recovery point of every sandbox on the first node, so that the subject's peers survive too.
func saveRecoveryPoint(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	since := time.Now()
	for _, b := range runningAtHome(t, s) {
		one := &subject{fixture: s.fixture, ID: b.ID}
		for _, interval := range []string{"1s", "1h"} {
			if _, err := s.api.UpdateSandbox(t.Context(), b.ID, client.UpdateSandboxRequest{Metadata: map[string]string{client.CheckpointEveryKey: interval}}); err != nil {
				return nil, err
			}
			one.await(t, "a recovery point", func(b *client.Sandbox) bool { return b.RecoveryPointAt.After(since) })
		}
	}
	return s, nil
}

func recoverFromPowerLoss(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	if _, err := saveRecoveryPoint(t, s); err != nil {
		return nil, err
	}
	point := s.get(t).RecoveryPointAt
	s.want(t, "write", "/var/many/after-the-point", "") // manyFiles would count it
	cutPower(t, s)
	if b := s.get(t); !b.RecoveredFrom.Equal(point) {
		t.Errorf("recovered from %v; want the point of %v", b.RecoveredFrom, point)
	}
	return s, nil
}

func runningAtHome(t *testing.T, s *subject) []client.Sandbox {
	t.Helper()
	var all []client.Sandbox
	for b, err := range s.api.AllSandboxes(t.Context(), client.ListSandboxesOptions{Node: s.get(t).NodeID, States: []string{"running", "paused"}}) {
		must(t, err)
		all = append(all, b)
	}
	if len(all) == 0 {
		t.Fatal("the list omits the sandbox")
	}
	return all
}

// cutPower restarts the first node's host, and waits until its sandboxes run again.
func cutPower(t *testing.T, s *subject) {
	t.Helper()
	home, before := s.cluster.Nodes[0], runningAtHome(t, s)
	home.Kill()
	home.Again()
	for _, was := range before {
		one := &subject{fixture: s.fixture, ID: was.ID}
		one.await(t, "the resume", func(b *client.Sandbox) bool { return b.State == "running" && b.Generation > was.Generation })
	}
	s.cluster.Wait("the sandbox", func(context.Context) bool { return s.responds(t) })
}
