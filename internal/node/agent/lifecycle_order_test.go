package agent

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// job is a client that always has a create waiting. Its sandboxes run until their timeout.
type job struct {
	project types.Project
	timeout time.Duration
}

// startJob runs a job against this and every later server.
func (w *world) startJob(j job) {
	w.jobs = append(w.jobs, j)
	w.runJob(j)
}

func (w *world) runJob(j job) {
	ctx, stop := context.WithCancel(types.InProject(w.t.Context(), j.project))
	w.stopJobs = append(w.stopJobs, stop)
	req, manager := waitingRequest("1h"), w.Sandboxes
	req.Timeout = j.timeout
	for range 2 {
		w.workers.Go(func() {
			for ctx.Err() == nil {
				if _, err := manager.Create(ctx, req); err != nil {
					servertest.Sleep(time.Second)
				}
			}
		})
	}
}

// setQuota limits the running sandboxes of the default project, and lets its requests wait.
func (w *world) setQuota(limit int64) {
	w.quota = types.Quota{Sandboxes: limit}
	w.Server.Cluster.Quotas.Set("", w.quota)
	_, err := w.Projects.SetDefaults(w.t.Context(), "default", projects.DefaultsChange{CreateWait: new("5m")})
	w.check(err)
}

func (w *world) retainPaused(period string) {
	_, err := w.Projects.SetDefaults(w.t.Context(), "default", projects.DefaultsChange{RetainPaused: &period})
	w.check(err)
}

// crowd keeps the quota of the default project and all nodes full, with creates waiting for both. Retention rules apply.
func (w *world) crowd(quota int64) {
	w.setQuota(quota)
	w.retainPaused("1h")
	w.startJob(job{"", 7 * time.Second})
	w.startJob(job{"other", 9 * time.Second})
	w.pass(2 * time.Second)
}

func (w *world) fork(id types.SandboxID) error {
	forks, err := w.Sandboxes.Fork(w.t.Context(), id, sandboxes.ForkRequest{Count: 1, Timeout: 5 * time.Second})
	if err != nil {
		return err
	}
	return forks[0].Err
}

func withTripleSize(_ *world, req *sandboxes.CreateRequest) { req.Resources = times(small(), 3) }

func TestInterruptedSandboxesKeepQuotaAndRoom(t *testing.T) {
	t.Parallel()
	reboot := func(w *world, id types.SandboxID) { w.reboot(w.home(id)) }
	for event, interrupt := range map[string]func(*world, types.SandboxID){
		"reboot": reboot, "crash": (*world).crashGuest,
		"reboot with the server": func(w *world, id types.SandboxID) { reboot(w, id); w.crashServer() },
		"restart":                func(w *world, id types.SandboxID) { w.check(w.restart(id)) },
		"power loss": func(w *world, id types.SandboxID) {
			h := w.home(id)
			w.cutPower(h)
			w.awaitDown(h)
			w.startDaemon(h)
		},
	} {
		for limit, fill := range map[string]func(*world){
			"room":          func(w *world) { w.startJob(job{"other", time.Hour}) },
			"quota":         func(w *world) { w.setQuota(3); w.startJob(job{"", time.Hour}) },
			"lowered quota": func(w *world) { w.setQuota(1) },
		} {
			t.Run(event+"/"+limit, func(t *testing.T) {
				t.Parallel()
				withRoom(t, 1, 4, func(w *world) {
					ids := []types.SandboxID{w.start(withAutoPause), w.start(withAutoPause), w.start(withAutoPause)}
					fill(w)
					w.pass(time.Second)
					w.noStarts.Store(event != "restart")
					interrupt(w, ids[0])
					w.pass(5 * time.Second)
					w.relieve()
					for _, id := range ids {
						w.awaitState(id, types.StateRunning)
					}
				})
			})
		}
	}
}

func TestInterruptedSandboxThatExceedsItsNodeKeepsNoRoom(t *testing.T) {
	t.Parallel()
	withRoom(t, 1, 3, func(w *world) {
		h := w.home(w.start(withTripleSize))
		h.m.opt.Capacity.MemoryBytes = 2 * small().MemoryBytes
		w.reboot(h)
		w.pass(5 * time.Second)
		w.fill(2)
	})
}

func TestEvacuatedSandboxGetsRoomBeforeCreates(t *testing.T) {
	t.Parallel()
	withRoom(t, 3, 4, func(w *world) {
		id := w.start(withTripleSize)
		w.startJob(job{"other", 50 * time.Second})
		w.pass(5 * time.Second)
		_, _, err := w.Nodes.Evacuate(w.t.Context(), w.home(id).cfg.Name, 0)
		w.check(err)
		w.awaitState(id, types.StateRunning)
	})
}

// The node with the replica is full of sandboxes that stay.
func TestInterruptedSandboxWaitsForAnotherNode(t *testing.T) {
	t.Parallel()
	withRoom(t, 3, 1, func(w *world) {
		id := w.start()
		w.check(w.pause(id))
		w.pass(3 * time.Second)
		replica, _ := w.Server.Cluster.Records.Replica(id)
		w.check(w.resume(id))
		w.start(func(_ *world, req *sandboxes.CreateRequest) {
			req.Metadata = map[string]string{cluster.KeyNodeSelector: types.LabelPrefix + "node=" + string(replica.Holders[0])}
		})
		w.startJob(job{"other", 50 * time.Second})
		w.pass(5 * time.Second)
		_, _, err := w.Nodes.Evacuate(w.t.Context(), w.home(id).cfg.Name, 0)
		w.check(err)
		w.awaitState(id, types.StateRunning)
	})
}

// An evacuation can bring a node more sandboxes than fit. They wait, and take nothing from those that run there.
func TestRunningSandboxKeepsItsRoomOnAnOverbookedNode(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		size types.Resources
		want error
	}{
		"restart":     {small(), nil},
		"less memory": {types.Resources{MemoryBytes: small().MemoryBytes / 2}, nil},
		"more disk":   {types.Resources{DiskBytes: 2 * small().DiskBytes}, nil},
		"more memory": {types.Resources{MemoryBytes: 2 * small().MemoryBytes}, errdefs.ErrExhausted},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withRoom(t, 2, 3, func(w *world) {
				waiting, running := w.start(withTripleSize), w.start()
				_, _, err := w.Nodes.Evacuate(w.t.Context(), w.home(waiting).cfg.Name, 0)
				w.check(err)
				w.await("the move", func() bool { return w.home(waiting) == w.home(running) })
				if _, err := w.Sandboxes.Resize(w.t.Context(), running, tc.size); !errors.Is(err, tc.want) {
					w.t.Errorf("got %v, want %v", err, tc.want)
				}
				if got := w.box(running).State; got != types.StateRunning {
					w.t.Errorf("it is %s", got)
				}
			})
		})
	}
}

func TestDrainGetsRoomBeforeCreates(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		options []option
		trial   time.Duration
		force   bool
	}{
		"small": {nil, 5 * time.Second, false}, "forced": {nil, 5 * time.Second, true},
		"volume": {[]option{withVolume}, 5 * time.Second, false}, "large": {[]option{withTripleSize}, 2 * time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withRoom(t, 2, 3, func(w *world) {
				id := w.start(tc.options...)
				from := w.home(id)
				for i := range 3 { // so that the trials end one by one
					req := smallRequest()
					req.Timeout = tc.trial * time.Duration(i+1) / 3
					servertest.MustCreate(w.t, w.Cluster, req)
				}
				w.startJob(job{"other", tc.trial})
				w.pass(time.Second)
				_, err := w.Nodes.DrainNode(w.t.Context(), from.cfg.Name, nodes.DrainRequest{All: true, Force: tc.force})
				w.check(err)
				w.await("the move", func() bool { return w.home(id) != from })
				w.awaitState(id, types.StateRunning)
			})
		})
	}
}

func TestDrainThatCannotFinishDoesNotStopCreates(t *testing.T) {
	t.Parallel()
	withRoom(t, 2, 3, func(w *world) {
		id := w.start(withTripleSize)
		w.start()
		w.startDrain(w.home(id))
		for range 20 {
			w.check(w.trial(w.t.Context(), waitingRequest("15m"), func() { w.pass(20 * time.Second) }))
		}
	})
}

func TestDrainCountsOnlyWhatRunsAgain(t *testing.T) {
	t.Parallel()
	withWorld(t, 2, func(w *world) {
		id := w.start(withVolume)
		from := w.home(id)
		w.noStarts.Store(true)
		w.drain(from)
		if d := servertest.MustGetNode(w.t, w.Cluster, from.cfg.Name).Drain; d.Moved != 0 || len(d.Failed) != 1 {
			w.t.Errorf("while the sandbox is paused: %+v", d)
		}
		w.relieve()
		w.awaitState(id, types.StateRunning)
		if d := servertest.MustGetNode(w.t, w.Cluster, from.cfg.Name).Drain; d.Moved != 1 || len(d.Failed) != 0 {
			w.t.Errorf("once it runs: %+v", d)
		}
	})
}

func TestResumesAndForksWait(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]int64{"quota": 2, "room": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withRoom(t, 2, 2, func(w *world) {
				w.setQuota(limit)
				w.burst(16, 16, 0, func(int) error {
					box, err := w.Sandboxes.Create(w.t.Context(), smallRequest())
					if err != nil {
						return err
					}
					return errors.Join(w.pause(box.ID), w.resume(box.ID), w.Sandboxes.Kill(w.t.Context(), box.ID))
				})
				id := w.start()
				w.crowd(limit)
				w.burst(3, 3, 0, func(int) error { return w.fork(id) })
			})
		})
	}
}

// Otherwise the project's creates would take the quota on other nodes whenever the node of the volume is full.
func TestResumeKeepsItsQuotaWhileItWaitsForRoom(t *testing.T) {
	t.Parallel()
	withRoom(t, 2, 1, func(w *world) {
		id := w.start(withVolume)
		other := w.start()
		w.check(w.pause(id))
		req := smallRequest()
		req.Timeout = 20 * time.Second
		_, err := w.Sandboxes.Create(types.InProject(w.t.Context(), "other"), req)
		w.check(err)
		w.setQuota(1)
		w.startJob(job{"other", time.Hour})
		w.check(w.Sandboxes.Kill(w.t.Context(), other))
		w.pass(time.Second)
		w.requests.Go(func() { _ = w.resume(id) })
		w.pass(time.Second)
		if _, use := w.Server.Cluster.Quotas.Of(""); use.Sandboxes != 1 {
			w.t.Errorf("the waiting resume leaves its quota to creates: %+v", use)
		}
		w.awaitState(id, types.StateRunning)
	})
}

// Each worker replaces its sandbox immediately, so the node never has free capacity for more than one small sandbox.
func TestLargeResumeGoesBeforeSmallCreates(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		options []option
		project types.Project
		wait    string
		surplus int
	}{
		"default wait": {}, "create-wait": {wait: "1m"}, "another project with a queue": {project: "other", surplus: 1},
		"volume": {options: []option{withVolume}}, "volume and create-wait": {options: []option{withVolume}, wait: "1m"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withRoom(t, 1, 3, func(w *world) {
				id := w.start(append(tc.options, withTripleSize)...)
				w.check(w.pause(id))
				ctx, stop := context.WithCancel(types.InProject(w.t.Context(), tc.project))
				defer stop()
				for range 3 + tc.surplus {
					w.requests.Go(func() {
						for ctx.Err() == nil {
							_ = w.trial(ctx, waitingRequest(tc.wait), func() { servertest.Sleep(5 * time.Second) })
						}
					})
					w.pass(2 * time.Second)
				}
				w.check(w.resume(id))
			})
		})
	}
}

func TestResumeWithoutCreateWait(t *testing.T) {
	t.Parallel()
	withRoom(t, 1, 1, func(w *world) {
		id := w.start()
		w.check(w.pause(id))
		other := w.fill(1)[0]
		w.startJob(job{"other", 5 * time.Second})
		w.check(w.Sandboxes.Kill(w.t.Context(), other))
		w.pass(time.Second)
		w.check(w.resume(id))
	})
}

func TestWaitingForkDoesNotDelayADrain(t *testing.T) {
	t.Parallel()
	withWorld(t, 2, func(w *world) {
		id, began := w.start(), time.Now()
		w.setQuota(1)
		w.requests.Go(func() { _ = w.fork(id) })
		w.pass(time.Second)
		if w.drain(w.home(id)); time.Since(began) > time.Minute {
			w.t.Errorf("the drain took %v", time.Since(began))
		}
	})
}

func TestDrainFailsNoWaitingFork(t *testing.T) {
	t.Parallel()
	withWorld(t, 2, func(w *world) {
		id, other := w.start(), w.start()
		w.setQuota(3) // for one of the forks
		w.requests.Go(func() {
			forks, err := w.Sandboxes.Fork(w.t.Context(), id, sandboxes.ForkRequest{Count: 2, Timeout: time.Hour})
			if len(sandboxes.ForkIDs(forks)) != 2 {
				w.t.Errorf("got %+v, %v; want two forks", forks, err)
			}
		})
		w.pass(5 * time.Second)
		w.drain(w.home(id))
		w.check(w.Sandboxes.Kill(w.t.Context(), other))
		w.pass(5 * time.Second)
		if _, use := w.Server.Cluster.Quotas.Of(""); use.Sandboxes != 3 {
			w.t.Errorf("%d sandboxes run; want the source and its forks", use.Sandboxes)
		}
	})
}

func TestForkDoesNotExpireWhileItsSiblingWaits(t *testing.T) {
	t.Parallel()
	withWorld(t, 1, func(w *world) {
		const timeout = 15 * time.Second
		id, other := w.start(), w.start()
		w.setQuota(3) // for one of the forks
		w.requests.Go(func() {
			servertest.Sleep(time.Minute + timeout/3)
			w.check(w.Sandboxes.Kill(w.t.Context(), other))
		})
		forks, err := w.Sandboxes.Fork(w.t.Context(), id, sandboxes.ForkRequest{Count: 2, Timeout: timeout})
		w.check(err)
		for i := range forks {
			box, err := w.Sandboxes.Get(w.t.Context(), forks[i].Sandbox.ID)
			if left := time.Until(box.EndAt); err != nil || left < timeout*9/10 || left > timeout || !box.EndAt.Equal(forks[i].Sandbox.EndAt) {
				w.t.Errorf("fork %d has %v left, and was returned with %v: %v", i, left, time.Until(forks[i].Sandbox.EndAt), err)
			}
		}
	})
}

func TestStopFailsAWaitingForkAsAWhole(t *testing.T) {
	t.Parallel()
	withWorld(t, 1, func(w *world) {
		id := w.start()
		w.setQuota(2)
		w.requests.Go(func() {
			forks, err := w.Sandboxes.Fork(w.t.Context(), id, sandboxes.ForkRequest{Count: 2, Timeout: time.Hour})
			if !errors.Is(err, errdefs.ErrUnavailable) {
				w.t.Errorf("got %+v, %v; want an error for the whole call", forks, err)
			}
		})
		w.pass(5 * time.Second)
		w.Server.Cluster.Queue.Close()
		w.pass(5 * time.Second)
		w.start() // the first fork no longer uses the quota
	})
}

func TestRetentionStartsWhenAnInterruptedSandboxIsPaused(t *testing.T) {
	t.Parallel()
	withWorld(t, 1, func(w *world) {
		id := w.start()
		w.retainPaused("1m")
		stoppages()["shutdown"].begin(w, id)
		w.pass(2 * time.Minute)
		w.check(w.pause(id))
		if w.pass(50 * time.Second); w.box(id).State != types.StatePaused {
			w.t.Errorf("it is %s before its period has ended", w.box(id).State)
		}
		w.awaitState(id, types.StateDeleted)
	})
}

func TestRetentionSparesWhatARequestWaitsFor(t *testing.T) {
	t.Parallel()
	withWorld(t, 1, func(w *world) {
		id := w.start()
		w.check(w.pause(id))
		other := w.fill(1)[0]
		w.setQuota(1)
		w.retainPaused("1m")
		w.requests.Go(func() {
			servertest.Sleep(2 * time.Minute)
			_ = w.Sandboxes.Kill(w.t.Context(), other)
		})
		w.check(w.resume(id))
	})
}
