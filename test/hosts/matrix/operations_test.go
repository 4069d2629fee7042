package matrix_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func operations() []operation {
	refuseVolumes := func(message string) map[string]string {
		return map[string]string{exclusiveVolume: message, sharedLock: message, hostDir: message, lateMount: message}
	}
	return []operation{
		{name: "pause and resume", effect: restored, endsStreams: true, run: pauseAndResume},
		{name: "auto-pause", effect: restored, endsStreams: true, run: autoPause},
		{name: "snapshot and create", effect: copied, run: createFromSnapshot, refusals: refuseVolumes("save only its files")},
		{name: "fork", effect: copied, run: fork, refusals: map[string]string{exclusiveVolume: "is mounted by", sharedLock: "lock"}},
		{name: "rollback", effect: restored, endsStreams: true, run: rollback, refusals: refuseVolumes("save only its files")},
		{name: "resize", effect: restored, run: resize, boots: true},
		{name: "move", effect: restored, run: move},
		{name: "reboot", effect: restored, run: reboot},
		{name: "recovery point", effect: unchanged, run: saveRecoveryPoint},
		{name: "recovery", effect: restored, endsStreams: true, run: recoverFromPowerLoss},
		{name: "daemon restart", effect: readopted, run: restartDaemon},
		{name: "kill", effect: deleted, endsStreams: true, run: func(t *testing.T, s *subject) (*subject, error) {
			t.Helper()
			return s, s.api.KillSandbox(t.Context(), s.ID)
		}},
	}
}

func pauseAndResume(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	if _, err := s.api.PauseSandbox(t.Context(), s.ID, ""); err != nil {
		return nil, err
	}
	return resume(t, s)
}

func autoPause(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	if _, err := s.api.SetSandboxTimeout(t.Context(), s.ID, client.SetTimeoutRequest{}); err != nil {
		return nil, err
	}
	s.await(t, "the pause", func(b *client.Sandbox) bool { return b.State == "paused" })
	return resume(t, s)
}

func resume(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	for _, ft := range s.features {
		if ft.paused != nil {
			t.Run(ft.name+" while paused", func(t *testing.T) { ft.paused(t, s) })
		}
	}
	_, err := s.api.ResumeSandbox(t.Context(), s.ID, client.ResumeSandboxRequest{TimeoutSeconds: lifetime})
	return s, err
}

func createFromSnapshot(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	snapshot, err := s.api.CreateSnapshot(t.Context(), s.ID, client.CreateSnapshotRequest{})
	if err != nil {
		return nil, err
	}
	request := s.request
	request.TemplateID, request.Metadata = snapshot.ID, maps.Clone(request.Metadata)
	delete(request.Metadata, types.KeyName)
	return s.create(t, request)
}

func fork(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	forks, err := s.api.ForkSandbox(t.Context(), s.ID, client.ForkSandboxRequest{Count: 1, TimeoutSeconds: lifetime})
	if err != nil {
		return nil, err
	}
	if forks[0].Error != nil {
		return nil, errors.New(forks[0].Error.Message)
	}
	return s.connect(t, forks[0].Sandbox.ID)
}

func rollback(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	snapshot, err := s.api.CreateSnapshot(t.Context(), s.ID, client.CreateSnapshotRequest{})
	if err != nil {
		return nil, err
	}
	s.want(t, "write", "/var/many/after-the-snapshot", "") // manyFiles would count it
	_, err = s.api.RollbackSandbox(t.Context(), s.ID, client.RollbackSandboxRequest{Snapshot: snapshot.ID})
	return s, err
}

func resize(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	size := s.get(t).Resources
	if _, err := s.api.ResizeSandbox(t.Context(), s.ID, client.Resources{MemoryBytes: 2 * size.MemoryBytes, DiskBytes: 2 * size.DiskBytes}); err != nil {
		return nil, err
	}
	s.startProbe(t)
	return s, nil
}

// move drains the sandbox's node.
func move(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	admin, home, other := s.cluster.Client(), s.cluster.Nodes[0], s.cluster.Nodes[1]
	s.cordon(t, other, false)
	defer s.cordon(t, other, true)
	defer s.cordon(t, home, false)
	node, err := admin.DrainNode(t.Context(), home.Name, client.DrainNodeRequest{All: true})
	if err != nil {
		return nil, err
	}
	for poll := time.Tick(50 * time.Millisecond); ; <-poll { // the server limits how long a move takes
		n, err := admin.GetNode(t.Context(), home.Name)
		must(t, err)
		if i := slices.IndexFunc(n.Drain.Failed, func(f client.DrainFailure) bool { return f.ID == s.ID }); i >= 0 {
			return nil, errors.New(n.Drain.Failed[i].Reason)
		}
		settled := len(s.request.VolumeMounts) == 0 || n.Drain.Left == 0 // the other users of its volume resume too
		if b := s.get(t); b.State == "running" && b.NodeID != node.ID && settled && n.Drain.Moved > 0 {
			return s, nil
		}
	}
}

func restartDaemon(t *testing.T, s *subject) (*subject, error) {
	t.Helper()
	home := s.cluster.Nodes[0]
	home.Signal(syscall.SIGKILL)
	home.Again()
	s.cluster.Wait("the sandbox", func(ctx context.Context) bool {
		_, err := s.api.SetSandboxTimeout(ctx, s.ID, client.SetTimeoutRequest{TimeoutSeconds: lifetime})
		return err == nil && s.responds(t)
	})
	return s, nil
}
