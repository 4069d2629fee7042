// Package powercut_test cuts the power of an emulated host during saves. The host loses its page cache, and its disk loses the writes that
// were not flushed.
package powercut_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/harness"
)

// subject is a sandbox with numbered files, each on its disk and in its memory.
type subject struct {
	id string
	// saved are the files of its last acknowledged point, and unsaved are those written since.
	saved, unsaved []int
}

func (s *subject) acknowledge() { s.saved, s.unsaved = slices.Concat(s.saved, s.unsaved), nil }

// model is what the host has acknowledged.
type model struct {
	*host

	paused, periodic subject
	// snapshots has the files of each snapshot, by name.
	snapshots map[string][]int
	files     int
}

// content returns a file. The first of each sandbox is large enough for reflinks.
func content(number int) []byte {
	data := make([]byte, 256<<10)
	if number <= 2 {
		data = make([]byte, 5<<20)
	}
	_, _ = rand.NewChaCha8([32]byte{byte(number), byte(number >> 8)}).Read(data)
	return data
}

func paths(number int) []string {
	return []string{fmt.Sprint("/home/user/", number), fmt.Sprint("/dev/shm/", number)}
}

func (m *model) write(s *subject) {
	m.t.Helper()
	m.files++
	for _, path := range paths(m.files) {
		m.check(m.api.WriteFile(m.t.Context(), s.id, path, bytes.NewReader(content(m.files))))
	}
	s.unsaved = append(s.unsaved, m.files)
}

func (m *model) verify(id string, files []int) {
	m.t.Helper()
	for _, number := range files {
		for _, path := range paths(number) {
			body, err := m.api.ReadFile(m.t.Context(), id, path)
			m.check(err)
			got, err := io.ReadAll(body)
			if err := errors.Join(err, body.Close()); err != nil || !bytes.Equal(got, content(number)) {
				m.t.Fatalf("%s of sandbox %s has changed: %d bytes, %v", path, id, len(got), err)
			}
		}
	}
}

func (m *model) create(req client.CreateSandboxRequest) (id string) {
	m.t.Helper()
	req.TimeoutSeconds = 3600
	m.eventually(func(ctx context.Context) error {
		s, err := m.api.CreateSandbox(ctx, req)
		id = s.ID
		return err
	})
	return id
}

// run waits until a sandbox runs, and resumes it if necessary.
func (m *model) run(id string) {
	m.t.Helper()
	m.eventually(func(ctx context.Context) error {
		s, err := m.api.GetSandbox(ctx, id)
		if err == nil && s.State == "paused" {
			s, err = m.api.ResumeSandbox(ctx, id, client.ResumeSandboxRequest{TimeoutSeconds: 3600})
		}
		if err == nil && s.State != "running" {
			err = fmt.Errorf("sandbox %s is %s: %s", id, s.State, s.Reason)
		}
		return err
	})
}

// save is a kind of save. prepare returns the part during which the power may fail.
type save struct {
	name    string
	prepare func(*model) func(context.Context) error
}

func saves() []save {
	return []save{{"pause", (*model).pause}, {"snapshot", (*model).snapshot}, {"recovery point", (*model).point}, {"resume", (*model).resume}}
}

func (m *model) pause() func(context.Context) error {
	m.run(m.paused.id)
	m.write(&m.paused)
	return func(ctx context.Context) error {
		_, err := m.api.PauseSandbox(ctx, m.paused.id, "memory")
		if err == nil {
			m.paused.acknowledge()
		}
		return err
	}
}

func (m *model) resume() func(context.Context) error {
	m.check(m.pause()(m.t.Context()))
	return func(ctx context.Context) error {
		_, err := m.api.ResumeSandbox(ctx, m.paused.id, client.ResumeSandboxRequest{TimeoutSeconds: 3600})
		return err
	}
}

func (m *model) snapshot() func(context.Context) error {
	m.run(m.paused.id)
	m.write(&m.paused)
	return func(ctx context.Context) error {
		s, err := m.api.CreateSnapshot(ctx, m.paused.id, client.CreateSnapshotRequest{})
		if err == nil {
			m.snapshots[s.TemplateID] = slices.Concat(m.paused.saved, m.paused.unsaved)
		}
		return err
	}
}

func (m *model) point() func(context.Context) error {
	m.write(&m.periodic)
	// This waits for a save in flight, so the next point has the file.
	before, err := m.api.SetSandboxTimeout(m.t.Context(), m.periodic.id, client.SetTimeoutRequest{TimeoutSeconds: 3600})
	m.check(err)
	return func(ctx context.Context) error {
		for retry.Wait(ctx, 200*time.Millisecond) {
			s, err := m.api.GetSandbox(ctx, m.periodic.id)
			if err != nil {
				return err
			}
			if s.RecoveryPointAt.After(before.RecoveryPointAt) {
				m.periodic.acknowledge()
				return nil
			}
		}
		return ctx.Err()
	}
}

// verifyAll checks both sandboxes, and the snapshots: those that were acknowledged, and any other that the host lists. It deletes each
// snapshot afterwards.
func (m *model) verifyAll() {
	m.t.Helper()
	for _, s := range []*subject{&m.paused, &m.periodic} {
		m.run(s.id)
		m.verify(s.id, s.saved)
		s.unsaved = nil
	}
	listed, _, err := m.api.ListSnapshots(m.t.Context(), client.ListSnapshotsOptions{})
	m.check(err)
	for _, s := range listed {
		id := m.create(client.CreateSandboxRequest{Template: s.TemplateID, Metadata: map[string]string{client.CheckpointEveryKey: "off"}})
		m.verify(id, m.snapshots[s.TemplateID])
		m.check(errors.Join(m.api.KillSandbox(m.t.Context(), id), m.api.DeleteSnapshot(m.t.Context(), s.TemplateID)))
		delete(m.snapshots, s.TemplateID)
	}
	if len(m.snapshots) > 0 {
		m.t.Fatalf("these snapshots are gone: %v", m.snapshots)
	}
}

// TestPowerCuts cuts the power at a random disk request of a save, or just after its acknowledgment. POWER_CUTS sets how often.
func TestPowerCuts(t *testing.T) {
	harness.NeedRoot(t)
	cuts, err := strconv.Atoi(cmp.Or(os.Getenv("POWER_CUTS"), "20")) //nolint:forbidigo // a setting of the test
	if err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(seedtest.Seed(t, "POWER_SEED"), 0))
	m := &model{host: newHost(t), snapshots: map[string][]int{}}
	m.boot()
	m.paused.id = m.create(client.CreateSandboxRequest{AutoPause: true})
	m.periodic.id = m.create(client.CreateSandboxRequest{Metadata: map[string]string{client.CheckpointEveryKey: "3s"}})
	m.write(&m.paused)
	m.write(&m.periodic)
	requests := map[string]int{} // of the last complete save of each kind
	attempt := func(s save, cutAfter int) error {
		do := s.prepare(m)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		before := m.disk.count()
		if cutAfter > 0 {
			m.disk.cutAfter(cutAfter)
		}
		err := do(ctx)
		if err == nil {
			requests[s.name] = m.disk.count() - before
		}
		return err
	}
	for _, s := range saves() {
		m.check(attempt(s, 0))
	}
	for i := range cuts {
		s := saves()[i%len(saves())]
		of := requests[s.name]
		after := 1 + random.IntN(1+of*3/2)
		err := attempt(s, after)
		if err != nil && !m.disk.wasCut() {
			t.Fatalf("%s: %v", s.name, err)
		}
		lost := m.cut(random)
		t.Logf("cut %d: %s, request %d of about %d, acknowledged: %t; the disk lost %d blocks", i+1, s.name, after, of, err == nil, lost)
		m.boot()
		m.verifyAll()
	}
}
