package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

func (w *world) wantConflict(err error, text string) {
	w.t.Helper()
	if !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), text) {
		w.t.Fatalf("got %v, want a conflict with %q", err, text)
	}
}

// Evict is how `join --replace`, `server rm` and the revocation of a key remove a node.
func TestReplacedNodeIsNoProofOfDeath(t *testing.T) {
	for _, restart := range []bool{false, true} {
		withWorld(t, 3, func(w *world) {
			id := w.start(withAutoPause)
			old := w.home(id)
			old.cutOff.Store(true)
			w.awaitDown(old)
			n, err := w.Nodes.GetNode(w.t.Context(), old.cfg.Name)
			w.check(errors.Join(err, w.Nodes.Evict(w.t.Context(), n, false, true)))
			if restart {
				w.crashServer()
			}
			w.pass(40 * time.Second)
			w.drain(w.home(id))
			w.wantConflict(w.recover(id), "--host-is-off")
			w.cutPower(old)
			_, err = w.Sandboxes.Recover(w.t.Context(), id, sandboxes.RecoverRequest{Timeout: lifeLeft, HostIsOff: true})
			w.check(err)
			w.ran[id] = 0
			w.wantOutcome(id, types.StateRunning)
		})
	}
}

func TestRemovalOfADeadNodeRetainsEachState(t *testing.T) {
	all := stoppages()
	all["running"] = stoppage{then: types.StateRunning, options: []option{withAutoPause}, begin: func(*world, types.SandboxID) {}}
	all["paused while interrupted"] = stoppage{then: types.StatePaused, begin: func(w *world, id types.SandboxID) {
		all["low memory"].begin(w, id)
		w.check(w.pause(id))
	}}
	for _, name := range []string{"running", "paused while interrupted", "second crash", "low memory", "shutdown", "power loss"} {
		t.Run(name, func(t *testing.T) {
			withWorld(t, 2, func(w *world) {
				id := w.start(all[name].options...)
				all[name].begin(w, id)
				w.pass(5 * time.Second)
				h := w.home(id)
				w.cutPower(h)
				w.crashServer()
				w.awaitDown(h)
				w.remove(h)
				w.relieve()
				w.pass(15 * time.Second)
				w.awaitState(id, all[name].then)
			})
		})
	}
}

func TestRecoverableSandboxCountsLikeAPausedOne(t *testing.T) {
	withWorld(t, 2, func(w *world) {
		id := w.start(withVolume)
		w.crashGuest(id)
		if _, used := w.Server.Cluster.Quotas.Of(""); used.Sandboxes != 0 || used.DiskBytes < small().DiskBytes {
			w.t.Errorf("the project uses %+v, want only the sandbox's disk", used)
		}
		_, err := w.Volumes.Move(w.t.Context(), "data0", "")
		w.check(err)
		w.wantConflict(w.Nodes.RemoveNode(w.t.Context(), w.home(id).cfg.Name, false), "1 sandboxes")

		req := smallRequest()
		req.Volumes = []volumes.MountRequest{{Volume: "data0", Path: "/data"}}
		other := servertest.MustCreate(w.t, w.Cluster, req).ID
		w.wantConflict(w.recover(id), "is mounted by sandbox "+string(other))
		w.check(w.Sandboxes.Kill(w.t.Context(), other))
		w.wantOutcome(id, types.StateFailed) // it follows its volume
	})
}

func TestFreezeSuspendsTheTimeout(t *testing.T) {
	for _, serverDown := range []bool{false, true} {
		withWorld(t, 1, func(w *world) {
			id := w.start()
			_, err := w.Sandboxes.SetTimeout(w.t.Context(), id, time.Minute)
			w.check(err)
			w.exhaust(id, engine.Stats{DiskBytes: 900 * mib})
			w.crashDaemons(w.home(id))
			w.home(id).cutOff.Store(serverDown)
			w.pass(3 * time.Minute)
			w.home(id).cutOff.Store(false)
			w.await("the frozen sandbox", func() bool { return w.box(id).Frozen() })
			_, err = w.Sandboxes.Extend(w.t.Context(), id, 5*time.Second) // less than it has left
			w.check(err)
			w.relieve()
			w.pass(45 * time.Second)
			w.awaitState(id, types.StateRunning)
			if w.pass(15 * time.Second); w.box(id).State != types.StateDeleted {
				w.t.Errorf("after its timeout, it is %s", w.box(id).State)
			}
		})
	}
}

// damageSilently hashes a checkpoint, and then changes its files to "Saved".
func (w *world) damageSilently(h *member, id string) {
	w.check(h.saves.Verify(w.t.Context(), id))
	path := filepath.Join(h.m.dir, "snapshots", id, "state", "checkpoint.json")
	raw, err := os.ReadFile(path)
	w.check(errors.Join(err, os.WriteFile(path, []byte(strings.ReplaceAll(string(raw), "saved", "Saved")), 0o600)))
}

// damage is damageSilently, and has the node notice it.
func (w *world) damage(h *member, id string) {
	if w.damageSilently(h, id); h.saves.Verify(w.t.Context(), id) == nil {
		w.t.Fatal("the damage was not noticed")
	}
}

func TestDamagedCheckpointNeedsAnOverride(t *testing.T) {
	for _, name := range []string{"pause", "shutdown", "crash"} {
		withWorld(t, 1, func(w *world) {
			id := w.start()
			stoppages()[name].begin(w, id)
			w.pass(1500 * time.Millisecond)
			w.damage(w.home(id), w.box(id).Checkpoint+w.box(id).RecoveryPoint.Checkpoint)
			w.relieve()
			if name == "crash" {
				w.wantConflict(w.recover(id), "--allow-damaged")
			}
			w.wantConflict(w.resume(id), "--allow-damaged")
			w.crashDaemons(w.home(id))
			w.wantConflict(w.resume(id), "--allow-damaged")
			w.wantConflict(w.restart(id), "--allow-damaged")
			_, err := w.home(id).save(id, "snap", kindMemory)
			w.wantConflict(wire.FromNode(w.home(id).NodeID(), err), "--allow-damaged")
			if w.pass(20 * time.Second); !w.box(id).Damaged {
				w.t.Errorf("%s: it is not marked as damaged: %+v", name, w.box(id))
			}
			_, _, err = w.Sandboxes.Connect(w.t.Context(), id, sandboxes.ConnectRequest{Timeout: time.Hour, AllowDamaged: true})
			if err != nil || w.files(id) != "Saved" || w.box(id).Damaged {
				w.t.Errorf("%s: with the override: %v, files %q", name, err, w.files(id))
			}
		})
	}
}

func TestResumeFindsDamage(t *testing.T) {
	for _, start := range []func(*world, types.SandboxID) error{(*world).resume, (*world).restart} {
		withWorld(t, 1, func(w *world) {
			id := w.start()
			w.check(w.pause(id))
			w.pass(2 * residentTTL)
			w.damageSilently(w.home(id), w.box(id).Checkpoint)
			w.wantConflict(start(w, id), "--allow-damaged")
			w.await("the mark", func() bool { return w.box(id).Damaged })
		})
	}
}

func TestResumeDoesNotPreventTheRepairOfACheckpoint(t *testing.T) {
	for _, damage := range []func(*world, *member, string){(*world).damage, (*world).damageSilently} {
		withWorld(t, 2, func(w *world) {
			id := w.start()
			w.check(w.pause(id))
			w.pass(2 * residentTTL)
			damage(w, w.home(id), w.box(id).Checkpoint)
			if w.await("the repair", func() bool { return w.resume(id) == nil }); w.files(id) != "saved" {
				w.t.Errorf("it has the files %q", w.files(id))
			}
		})
	}
}

func TestSeatsReturnAfterAPowerLoss(t *testing.T) {
	withWorld(t, 1, func(w *world) {
		ctx, h := w.t.Context(), w.hosts[0]
		class, err := w.Workshops.Create(ctx, &workshop.Request{Name: "class", Template: "small", Places: 2, Deadline: time.Now().Add(time.Hour)})
		w.check(err)
		join := func(token string) (types.SandboxID, string) {
			seat, own, err := w.Workshops.Join(ctx, class.ID, token, "")
			w.check(err)
			return types.SandboxID(seat.Participant.Machine), own
		}
		early, earlyToken := join(class.Link)
		w.check(h.m.host.SetContents(early, fake.Contents{Files: "homework"}))
		w.pass(6 * time.Minute)
		late, lateToken := join(class.Link)
		w.cutPower(h)
		w.startDaemon(h)
		w.pass(time.Second)
		if id, _ := join(lateToken); id == late || len(w.executing(id)) != 1 {
			w.t.Errorf("the seat without a recovery point has sandbox %s, want a new one", id)
		}
		seat, _ := w.Workshops.SeatOfToken(lateToken)
		w.crashGuest(types.SandboxID(seat.Participant.Machine))
		if seat, err = w.Workshops.Restart(ctx, seat); err != nil || len(w.executing(types.SandboxID(seat.Participant.Machine))) != 1 {
			w.t.Errorf("the restart of a seat without a recovery point returned %v, want a new sandbox", err)
		}
		for _, after := range []string{"the power loss", "a crash that it does not return from by itself"} {
			if id, _ := join(earlyToken); id != early || w.files(id) != "homework" || !w.box(id).EndAt.IsZero() {
				w.t.Fatalf("after %s, the seat has sandbox %s with the files %q", after, id, w.files(id))
			}
			w.crashGuest(early)
		}
	})
}
