package agent

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// versionedEngine gives a fake engine gVisor's versions, and is its store of sentries. A sentry is a file that contains its version.
type versionedEngine struct {
	engine.Engine

	dir     string
	current string
	guests  sync.Map // the version of each
	deny    bool     // no sentry is trusted
}

// withVersion upgrades the host for its next boot.
func (m *testHost) withVersion(version string) *versionedEngine {
	e, ok := m.sentries.(*versionedEngine)
	if !ok {
		e = &versionedEngine{dir: m.t.TempDir()}
	}
	e.current, m.sentries = version, e
	m.engine = func(inner engine.Engine) engine.Engine { e.Engine = inner; return e }
	m.check(e.Add(version, strings.NewReader(version)))
	return e
}

func (e *versionedEngine) Caps() engine.Caps {
	caps := e.Engine.Caps()
	caps.Version = e.current
	return caps
}

func (e *versionedEngine) Start(ctx context.Context, spec engine.Spec) error {
	saved, _ := e.CheckpointVersion(spec.Checkpoint)
	version := cmp.Or(saved, spec.StreamVersion, e.current)
	if _, err := e.Path(version); err != nil {
		return errdefs.Unsupportedf("no sentry %s", version)
	}
	e.guests.Store(spec.ID, version)
	return e.Engine.Start(ctx, spec)
}

func (e *versionedEngine) Save(ctx context.Context, id types.SandboxID, spec engine.SaveSpec) (engine.Saved, error) {
	saved, err := e.Engine.Save(ctx, id, spec)
	if err == nil && spec.Stream == nil && spec.Kind == engine.SaveMemory {
		err = os.WriteFile(filepath.Join(spec.Dir, "version"), []byte(e.GuestVersion(id)), 0o600)
	}
	return saved, err
}

func (e *versionedEngine) GuestVersion(id types.SandboxID) string {
	stored, _ := e.guests.Load(id)
	version, _ := stored.(string)
	return version
}

func (*versionedEngine) CheckpointVersion(dir string) (string, error) {
	raw, _ := os.ReadFile(filepath.Join(dir, "version"))
	return string(raw), nil
}

func (e *versionedEngine) Path(version string) (string, error) {
	if !slices.Contains(e.stored(), version) {
		return "", errdefs.ErrNotFound
	}
	return filepath.Join(e.dir, version), nil
}

func (e *versionedEngine) Add(version string, r io.Reader) error {
	raw, err := io.ReadAll(r)
	if err != nil || e.deny || string(raw) != version {
		return errdefs.Conflictf("sentry %q is not trusted: %v", raw, err)
	}
	return os.WriteFile(filepath.Join(e.dir, version), raw, 0o600)
}

func (*versionedEngine) Trust([]string) {}

func (e *versionedEngine) Sweep(needed func(string) bool) (deleted []string, err error) {
	for _, version := range e.stored() {
		if version != e.current && !needed(version) {
			deleted, err = append(deleted, version), errors.Join(err, os.Remove(filepath.Join(e.dir, version)))
		}
	}
	return deleted, err
}

func (e *versionedEngine) stored() (versions []string) {
	entries, _ := os.ReadDir(e.dir)
	for _, entry := range entries {
		versions = append(versions, entry.Name())
	}
	return versions
}

// wantAfterSweep checks the stored sentries after the next sweep.
func (e *versionedEngine) wantAfterSweep(t *testing.T, when string, want ...string) {
	t.Helper()
	<-time.After(sentrySweep)
	synctest.Wait()
	if got := e.stored(); !slices.Equal(got, want) {
		t.Errorf("%s: sentries %v, want %v", when, got, want)
	}
}

func TestSentryIsKeptWhileNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestHost(t)
		m.withVersion("a")
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = nil })
		n.down()
		e := m.withVersion("b")
		n = m.boot()
		e.wantAfterSweep(t, "a sandbox runs on it", "a", "b")
		m.check(n.pauseIt(id, kindMemory))
		e.wantAfterSweep(t, "a sandbox is paused in it", "a", "b")
		_, err := n.save(id, "snap-1", kindMemory)
		m.check(err)
		_, err = n.resumeIt(id)
		m.check(errors.Join(err, n.pauseIt(id, kindFiles)))
		if _, err = n.resumeIt(id); err != nil || n.recordOf(id).EngineVersion != "b" {
			t.Errorf("booted from its files: version %q, %v", n.recordOf(id).EngineVersion, err)
		}
		e.wantAfterSweep(t, "a snapshot needs it", "a", "b")
		_, err = n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: "snap-1"})
		m.check(err)
		e.wantAfterSweep(t, "nothing needs it", "b")
	})
}

func TestNodeRejectsBinaryWithoutNeededSentry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestHost(t)
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 1
		restart := func(n *node, version string, hasFirst bool) (*node, error) {
			n.down()
			e := m.withVersion(version)
			if !hasFirst {
				m.check(os.RemoveAll(filepath.Join(e.dir, types.FirstGVisor)))
			}
			n = m.load()
			err := n.Recover(t.Context())
			n.run()
			return n, err
		}
		wantRejected := func(n *node, need string) *node {
			t.Helper()
			n, err := restart(n, "b", false)
			if !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), need) {
				t.Fatalf("got %v, want ErrConflict that names %q", err, need)
			}
			n, err = restart(n, types.FirstGVisor, true)
			m.check(err)
			return n
		}
		m.withVersion(types.FirstGVisor)
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = nil })
		n = wantRejected(n, "sandbox "+string(id))
		m.check(n.pauseIt(id, kindMemory))
		n = wantRejected(n, "checkpoint ")
		n, err := restart(n, "b", true)
		m.check(err)
		_, err = n.resumeIt(id)
		m.check(errors.Join(err, n.pauseIt(id, kindFiles)))
		_, err = restart(n, "b", false)
		m.check(err)
	})
}

func TestUpgradeReplacesWarmSandboxes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestHost(t)
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		m.withVersion("a")
		n := m.boot()
		n.create()
		n.eventually("a full pool", func() bool { return len(m.guests()) == 3 })
		synctest.Wait()
		n.down()
		m.withVersion("b")
		n = m.boot()
		if got := n.recordOf(n.create()).EngineVersion; got != "b" {
			t.Errorf("a new sandbox runs on version %q", got)
		}
	})
}

func TestUpgradeInvalidatesBuildCheckpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestHost(t)
		m.withVersion("a")
		n := m.boot()
		_, err := n.save(n.create(), "build-1", kindMemory)
		m.check(err)
		_, err = buildHost{n.Agent}.LinkCheckpoint("build-2", "build-1")
		m.check(err)
		n.down()
		m.withVersion("b")
		if _, err := (buildHost{m.boot().Agent}).LinkCheckpoint("build-3", "build-1"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("after the update: got %v, want ErrNotFound", err)
		}
	})
}

func TestSentryIsTransferredWithSandbox(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		m.withVersion("a")
		e := other.withVersion("b")
		n, to, w := pair(m, other, 100)
		peers := w.add(n)
		e.deny = true
		if _, err := to.fetch("snap-1", false, peers...); !errors.Is(err, errdefs.ErrUnavailable) || len(to.saves.List()) > 0 {
			m.t.Errorf("fetch with an untrusted sentry: %v, checkpoints %v; want ErrUnavailable and none", err, to.saves.List())
		}
		e.deny = false
		_, err := to.fetch("snap-1", false, peers...)
		m.check(err)
		if id := to.create(from("snap-1"), func(r *agentv1.CreateRequest) { r.ImageDigest = w.image }); to.recordOf(id).EngineVersion != "a" {
			m.t.Errorf("a sandbox of the snapshot runs on version %q", to.recordOf(id).EngineVersion)
		}
	})
	bubbles(t, func(m, other *testHost) {
		m.withVersion("a")
		other.withVersion("b")
		n, to := m.boot(), other.boot()
		id := n.create()
		if n.move(to, id); to.recordOf(id).EngineVersion != "a" {
			m.t.Errorf("a sandbox that moved runs on version %q", to.recordOf(id).EngineVersion)
		}
	})
}

func TestSentryIsStoredInBucket(t *testing.T) {
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	m.withVersion("a")
	other.withVersion("b")
	n, to, w := pair(m, other, 100)
	_, err := n.save(m.guests()[0], "snap-2", kindMemory)
	m.check(err)
	for _, id := range []string{"snap-1", "snap-2"} {
		_, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id})
		m.check(err)
	}
	n.down()
	to.create(from("snap-1"), func(r *agentv1.CreateRequest) { r.ImageDigest, r.Bucket = w.image, true })
	for i, id := range []string{"snap-1", "snap-2"} {
		_, err := to.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: id, Bucket: true})
		m.check(err)
		if left, err := b.List(t.Context(), "sentries/"); err != nil || len(left) != 1-i {
			t.Errorf("after removing %s, the bucket has %v, %v", id, left, err)
		}
	}
}
