package vmm_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// Flags of the test, for `make vms-random`.
var (
	randomFor  = flag.Duration("random.for", 0, "how long to do what comes to mind; default: a few dozen steps")
	randomSeed = flag.Uint64("random.seed", 1, "what comes to mind; 0 for something else each time")
)

const (
	kills   types.VMAction = "kill QEMU"
	reopens types.VMAction = "another process"
)

// model returns a VM's state after an action, or "" if the action must be rejected.
func model(state types.VMState, action types.VMAction) types.VMState {
	on := map[types.VMAction]types.VMState{
		types.VMStart: state, types.VMStop: types.VMStopped, types.VMRestart: types.VMRunning, types.VMReset: types.VMRunning,
		types.VMPause: types.VMPaused, types.VMResume: types.VMRunning, kills: types.VMCrashed, reopens: state,
	}
	off := map[types.VMAction]types.VMState{
		types.VMStart: types.VMRunning, types.VMStop: state, types.VMRestart: types.VMRunning, reopens: state, kills: state,
	}
	switch {
	case state.Off():
		return off[action]
	case state == types.VMPaused && action == types.VMStart:
		return ""
	}
	return on[action]
}

// vmModel is the expected state of a VM after all operations so far.
type vmModel struct {
	types.VM
	state types.VMState
	// starts is the boot counter on its disk, and snapshots has the counters of its snapshots.
	starts    byte
	snapshots map[string]byte
}

func (k *vmModel) held() types.Resources {
	held := types.Resources{DiskBytes: k.DiskBytes * int64(1+len(k.snapshots))}
	if !k.state.Off() {
		size := k.Size()
		held.MilliCPU, held.MemoryBytes = size.MilliCPU, size.MemoryBytes
	}
	return held
}

// world is all VMs of a host, with their expected states.
type world struct {
	t      *testing.T
	random *rand.Rand
	host   *host
	ms     *vmm.Manager
	// other is the node to which VMs are moved temporarily.
	other *vmm.Manager
	all   map[types.VMID]*vmModel
	made  int
	// moveTime is how long the last complete move took.
	moveTime time.Duration
}

// maxTestVMs limits the number of VMs. Capacity is never the limit.
const maxTestVMs = 3

// TestRandom applies random operations to a few VMs, and compares their states, disks and allocations with a model.
func TestRandom(t *testing.T) {
	const steps = 60
	seed := *randomSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-random.seed %d", seed)
	w := &world{t: t, random: rand.New(rand.NewPCG(seed, 0)), host: newHost(t), all: map[types.VMID]*vmModel{}}
	w.ms, w.other = w.host.open(t), newHost(t).open(t)
	w.add()
	begin, step := time.Now(), 0
	for ; step < steps || time.Since(begin) < *randomFor; step++ {
		said := w.step()
		if t.Failed() {
			t.Fatalf("step %d: %s", step, said)
		}
		if w.check(); t.Failed() {
			t.Fatalf("after step %d: %s", step, said)
		}
	}
	t.Logf("%d steps", step)
}

// step performs one operation and describes it.
func (w *world) step() string {
	ids := slices.Sorted(maps.Keys(w.all))
	if len(ids) == 0 {
		w.add()
		return "a new machine"
	}
	m := w.all[ids[w.random.IntN(len(ids))]]
	if w.random.IntN(2) == 0 {
		actions := append(types.VMActions(), kills, reopens)
		action := actions[w.random.IntN(len(actions))]
		said := fmt.Sprintf("%s of %s, which was %s", action, m.Name, m.state)
		w.act(m, action)
		return said
	}
	things := []struct {
		name string
		do   func(*vmModel)
	}{
		{"snapshot", w.snapshot}, {"rollback", w.rollback}, {"forget", w.forget}, {"grow", w.grow}, {"duplicate", w.duplicate}, {"remove", w.remove}, {"rename", w.rename}, {"move", w.move},
	}
	thing := things[w.random.IntN(len(things))]
	said := fmt.Sprintf("%s of %s, which was %s", thing.name, m.Name, m.state)
	thing.do(m)
	return said
}

// check compares the states and allocations of all VMs with the model.
func (w *world) check() {
	w.t.Helper()
	all, _ := w.ms.List()
	if len(all) != len(w.all) {
		w.t.Errorf("%d VMs; want %d", len(all), len(w.all))
	}
	held := types.Resources{}
	for _, got := range all {
		want := w.all[got.ID]
		if want == nil || got.Status.State != want.state || got.Status.Reason == "" || !cmp.Equal(got.VM, want.VM) || len(got.Snapshots) != len(want.snapshots) {
			w.t.Errorf("VM %+v; want %+v", got, want)
			continue
		}
		held = held.Add(want.held())
		if size := w.host.diskBytes(w.t, got.ID); want.state.Off() && size != want.DiskBytes {
			w.t.Errorf("the disk of %s has %d bytes; want %d", want.Name, size, want.DiskBytes)
		}
	}
	if got := w.host.allocatedResources(); got != held {
		w.t.Errorf("VMs have %+v allocated; want %+v", got, held)
	}
}

func (w *world) newID() (id types.VMID, name string) {
	w.made++
	return types.NewVMID(), fmt.Sprintf("vm-%d", w.made)
}

func (w *world) add() {
	_, name := w.newID()
	m := putGuest(w.t, w.ms, name)
	w.all[m.ID] = &vmModel{VM: m, state: types.VMStopped, snapshots: map[string]byte{}}
}

// act performs a lifecycle action on a VM.
func (w *world) act(m *vmModel, action types.VMAction) {
	w.t.Helper()
	want, was, pid := model(m.state, action), m.state, w.host.pid(m.ID)
	var err error
	switch {
	case action == reopens:
		w.ms.Close()
		w.host.held = types.Resources{}
		w.ms = w.host.open(w.t)
		return
	case action == kills && !m.state.Off():
		err = unix.Kill(pid, unix.SIGKILL)
	case action != kills:
		grace := time.Duration(w.random.IntN(2)) * testTimeout / 2 // shorter than the wait for the stop
		_, err = w.ms.Command(w.t.Context(), m.ID, action, grace)
	}
	if want == "" {
		if !errors.Is(err, errdefs.ErrConflict) {
			w.t.Errorf("%v; want ErrConflict", err)
		}
		return
	}
	if err != nil {
		w.t.Error(err)
		return
	}
	if action == types.VMRestart && !was.Off() {
		awaitOther(w.t, w.host, w.ms, m.ID, pid)
	}
	await(w.t, w.ms, m.ID, want)
	m.state = want
	if action == types.VMRestart || action == types.VMReset || action == types.VMStart && was.Off() {
		m.starts++
		w.expectStart(m)
	}
}

// expectStart waits until the guest has counted its boot.
func (w *world) expectStart(m *vmModel) {
	w.t.Helper()
	c, err := w.ms.Console(m.ID)
	if err != nil {
		w.t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	defer time.AfterFunc(testTimeout, func() { _ = c.Close() }).Stop()
	expect(w.t, c, "start "+string([]byte{'0' + m.starts, '\r'}))
}

// atRest checks an operation that requires a stopped VM. It reports whether the operation was performed.
func (w *world) atRest(m *vmModel, err error) bool {
	w.t.Helper()
	if !m.state.Off() {
		if !errors.Is(err, errdefs.ErrConflict) {
			w.t.Errorf("%v; want ErrConflict", err)
		}
		return false
	}
	if err != nil {
		w.t.Error(err)
	}
	return err == nil
}

func (w *world) snapshot(m *vmModel) {
	name := fmt.Sprintf("s%d", w.random.IntN(3))
	_, there := m.snapshots[name]
	_, err := w.ms.Snapshot(w.t.Context(), m.ID, name)
	if there && errors.Is(err, errdefs.ErrConflict) {
		return
	}
	if err != nil {
		w.t.Error(err)
	}
	m.snapshots[name] = m.starts
}

// one returns a snapshot of a VM, or false if it has none.
func (w *world) one(m *vmModel) (string, bool) {
	names := slices.Sorted(maps.Keys(m.snapshots))
	if len(names) == 0 {
		return "", false
	}
	return names[w.random.IntN(len(names))], true
}

func (w *world) rollback(m *vmModel) {
	name, ok := w.one(m)
	if !ok {
		return
	}
	if _, err := w.ms.Rollback(w.t.Context(), m.ID, name); w.atRest(m, err) {
		m.starts = m.snapshots[name]
	}
}

func (w *world) forget(m *vmModel) {
	name, ok := w.one(m)
	if !ok {
		return
	}
	if _, err := w.ms.DeleteSnapshot(w.t.Context(), m.ID, name); err != nil {
		w.t.Error(err)
	}
	delete(m.snapshots, name)
}

func (w *world) grow(m *vmModel) {
	next := m.VM
	next.DiskBytes += 1 << 20
	if _, err := w.ms.Put(w.t.Context(), next, nil); w.atRest(m, err) {
		m.VM = next
	}
}

func (w *world) rename(m *vmModel) {
	next := m.VM
	next.Name = strings.TrimSuffix(next.Name, "-x") + "-x"
	if _, err := w.ms.Put(w.t.Context(), next, nil); err != nil {
		w.t.Error(err)
	}
	m.VM = next
}

// duplicate creates another VM with the same disk and snapshots.
func (w *world) duplicate(m *vmModel) {
	if !m.state.Off() || len(w.all) == maxTestVMs {
		return
	}
	next := vmModel{VM: m.VM, state: types.VMStopped, starts: m.starts, snapshots: maps.Clone(m.snapshots)}
	next.ID, next.Name = w.newID()
	got, err := w.ms.Import(w.t.Context(), &types.VMCopy{VM: next.VM}, export(w.t, w.ms, m.ID, false))
	if err != nil {
		w.t.Error(err)
		return
	}
	if len(got.Snapshots) == 0 {
		clear(next.snapshots)
	}
	w.all[next.ID] = &next
}

func (w *world) remove(m *vmModel) {
	if err := w.ms.Delete(w.t.Context(), m.ID); err != nil {
		w.t.Error(err)
	}
	delete(w.all, m.ID)
}

// move moves a running VM to another node and back. Every other move is interrupted at a random moment or canceled.
func (w *world) move(m *vmModel) {
	if m.state != types.VMRunning {
		return
	}
	carry := func(ctx context.Context, from, to *vmm.Manager) error {
		putImage(w.t, to)
		return <-route{from: from, to: to}.move(ctx, m.VM)
	}
	if w.random.IntN(2) == 0 {
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Duration(w.random.Int64N(int64(w.moveTime)+1)))
		defer cancel()
		_ = carry(ctx, w.ms, w.other) // the VM stays on its source either way
		decide(w.t, m.ID, w.ms, w.other)
	} else {
		for _, r := range []route{{from: w.ms, to: w.other}, {from: w.other, to: w.ms}} {
			began := time.Now()
			if err := carry(w.t.Context(), r.from, r.to); err != nil {
				w.t.Error(err)
				return
			}
			decide(w.t, m.ID, r.to, r.from)
			w.moveTime = time.Since(began)
		}
	}
	echo(w.t, w.ms, m.ID, fmt.Sprintf("<%d>", w.random.Uint32()))
}
