package gvisor

import (
	"fmt"
	"net"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/fileserver"
)

// TestRestoredConnections checks that a restore closes a guest's connections, keeps its listeners and corrects its clock.
func TestRestoredConnections(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	l, err := net.Listen("tcp", strings.TrimSuffix(hostSide(0), "/30")+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	if got := w.ask(t, "dial "+l.Addr().String()); got != "<nil>" {
		t.Fatal(got)
	}
	out, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = out.Close() })
	w.sendNoWait(t, "hold")
	for _, end := range []string{"in", "out"} {
		await(t, "the guest holds both ends", func() bool { return w.ask(t, "held "+end) == "open" })
	}
	random := w.ask(t, "random")
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	for _, end := range []string{"in", "out"} {
		if got := w.ask(t, "held "+end); got != "open" {
			t.Errorf("%s in the saved guest: %s, want open", end, got)
		}
	}
	_, w2 := p.startRestored(t, e, s, dir, 1)
	for _, end := range []string{"in", "out"} {
		await(t, end+" ends", func() bool { return strings.HasPrefix(w2.ask(t, "held "+end), "ended: ") })
		t.Log(end, w2.ask(t, "held "+end))
	}
	now, err := strconv.ParseInt(w2.ask(t, "now"), 10, 64)
	if off := time.Since(time.Unix(0, now)); err != nil || off.Abs() > 5*time.Second {
		t.Errorf("the guest's clock is off by %v, %v", off, err)
	}
	if got := w2.ask(t, "random"); got == random || got == w.ask(t, "random") {
		t.Errorf("the guest's random numbers repeat: %s", got)
	}
	if got := w2.ask(t, "dial "+l.Addr().String()); !strings.Contains(got, "unreachable") && got != "<nil>" {
		t.Errorf("a new connection: %s", got)
	}
}

// TestRestoredSocketsFollowTheAddress checks that sockets which are bound to the guest's address work at its next addresses.
func TestRestoredSocketsFollowTheAddress(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	address := func(n int) string { return strings.TrimSuffix(guestSide(n), "/30") + ":7" }
	if got := w.ask(t, "echo "+address(0)); got != "<nil>" {
		t.Fatal(got)
	}
	for n := 1; n <= 2; n++ {
		dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
		s, w = p.startRestored(t, e, s, dir, n)
		w.ask(t, "now") // waits until the guest runs
		for _, network := range []string{"tcp", "udp"} {
			if err := echoes(network, address(n)); err != nil {
				t.Errorf("%s after restore %d: %v", network, n, err)
			}
		}
	}
	if got := w.ask(t, "unecho") + w.ask(t, "echo :7"); got != "<nil><nil>" {
		t.Errorf("close the sockets, and bind their port again: %s", got)
	}
}

// echoes checks that a byte comes back from the address.
func echoes(network, address string) error {
	c, err := net.Dial(network, address)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	if _, err := c.Write([]byte{1}); err != nil {
		return err
	}
	_ = c.SetReadDeadline(time.Now().Add(20 * time.Second))
	_, err = c.Read(make([]byte, 1))
	return err
}

// TestRestoredFragments sends a fragmented datagram to a restored guest, and waits until the reassembly timer has fired.
func TestRestoredFragments(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, _ := p.servingIn(t, e, 0)
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	_, w := p.startRestored(t, e, s, dir, 1)
	w.ask(t, "keep alive")
	c, err := net.Dial("udp", strings.TrimSuffix(guestSide(1), "/30")+":9")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if _, err := c.Write(make([]byte, 4000)); err != nil {
		t.Fatal(err)
	}
	<-time.After(ipv4.ReassembleTimeout + 2*time.Second)
	if got := w.ask(t, "kept"); got != "alive" {
		t.Errorf("the guest returned %q", got)
	}
}

// TestRestoredLimits checks that a restored guest's memory is charged to its cgroup, and is limited.
func TestRestoredLimits(t *testing.T) {
	disks(t, func(t *testing.T, p testEnv, _ bool) {
		t.Helper()
		const heap = 96 << 20
		e := p.open(t)
		s, w := p.servingIn(t, e, 0)
		w.ask(t, "write /tmp/a 8388608")
		w.ask(t, fmt.Sprintf("alloc %d", heap))
		dir, saved := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
		if saved.MemoryBytes < heap || saved.MemoryBytes > heap+(32<<20) {
			t.Errorf("got %+v, want %d bytes of memory and little more", saved, heap)
		}
		if err := e.Stop(testContext(t), s.ID); err != nil {
			t.Fatal(err)
		}
		r, w2 := p.startRestored(t, e, s, dir, 1)
		st, err := e.Stats(testContext(t), r.ID)
		if err != nil || st.MemoryBytes < heap || st.MemoryBytes > heap+(96<<20) || st.DiskBytes < 8<<20 {
			t.Errorf("got %+v, %v, want its memory and disk", st, err)
		}
		for _, pid := range e.cgroups.PIDs(r.ID) {
			raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.HasPrefix(string(raw), fileserver.Name) {
				t.Errorf("process %d still serves files", pid)
			}
		}
		if got := w2.ask(t, "cpus"); got != "2" {
			t.Errorf("CPUs: got %s, want 2", got)
		}
		if got := w2.ask(t, "hog "+strconv.Itoa(1<<30)); got != "signal: killed" {
			t.Errorf("a process beyond the limit: %s, want it killed", got)
		}
	})
}

// TestManySaves checks that repeated saves leak no files or processes.
func TestManySaves(t *testing.T) {
	disks(t, func(t *testing.T, p testEnv, _ bool) {
		t.Helper()
		e := p.open(t)
		s, w := p.servingIn(t, e, 0)
		w.ask(t, "write /tmp/a 8388608")
		sum := w.ask(t, "sum /tmp/a")
		round := func(i int) {
			kind := []engine.SaveKind{engine.SaveMemory, engine.SaveFiles, engine.SaveLayer}[i%3]
			dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: kind, Hold: i%2 == 0})
			if err := e.Thaw(testContext(t), s.ID); err != nil {
				t.Fatal(err)
			}
			if err := os.RemoveAll(dir); err != nil {
				t.Fatal(err)
			}
		}
		list, err := e.List(testContext(t))
		if err != nil || len(list) != 1 {
			t.Fatal(list, err)
		}
		count := func() (ours, sentrys, processes int) {
			return openFiles(t, os.Getpid()), openFiles(t, list[0].PID), len(e.cgroups.PIDs(s.ID))
		}
		for i := range 6 {
			round(i)
		}
		ours, sentrys, processes := count()
		// The sentry closes its copies of the files passed by a save only when its garbage collector runs.
		const slack = 10
		for i := range 12 * *times {
			round(i)
		}
		if o, s, n := count(); o > ours+slack || s > sentrys+slack || n > processes+1 {
			t.Errorf("got %d open files here, %d in the sentry, %d processes; before %d, %d, %d", o, s, n, ours, sentrys, processes)
		}
		if got := w.ask(t, "sum /tmp/a"); got != sum {
			t.Errorf("got %s, want %s", got, sum)
		}
	})
}

// TestLongLife pauses and resumes a guest repeatedly. Each round restores a new process from the previous round's checkpoint.
func TestLongLife(t *testing.T) {
	disks(t, longLife)
}

func longLife(t *testing.T, p testEnv, _ bool) {
	t.Helper()
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	w.ask(t, "write /tmp/a 8388608")
	sum := w.ask(t, "sum /tmp/a")
	var opened int
	var state int64
	rounds := 5 * *times
	for i := range rounds {
		w.ask(t, fmt.Sprintf("put /tmp/%d x", i))
		dir, saved := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: true})
		if err := e.Stop(testContext(t), s.ID); err != nil {
			t.Fatal(err)
		}
		w.renew(t, 0)
		s.ID, s.Checkpoint = types.NewSandboxID("testno"), dir
		if err := e.Start(testContext(t), s); err != nil {
			t.Fatalf("round %d: %v", i, err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
		if i == 2 {
			runtime.GC() // gVisor closes some files in finalizers
			opened, state = openFiles(t, os.Getpid()), saved.MemoryBytes
		} else if i > 2 && saved.MemoryBytes > state+(8<<20) {
			t.Errorf("round %d: %+v saved, %d before", i, saved, state)
		}
	}
	await(t, "the open file count to return to its baseline", func() bool { runtime.GC(); return openFiles(t, os.Getpid()) <= opened })
	if got := w.ask(t, "sum /tmp/a"); got != sum {
		t.Errorf("got %s, want %s", got, sum)
	}
	for i := range rounds {
		if got := w.ask(t, fmt.Sprintf("cat /tmp/%d", i)); got != "x" {
			t.Errorf("file %d: %s", i, got)
		}
	}
}

// openFiles returns how many files a process has open.
func openFiles(t *testing.T, pid int) int {
	t.Helper()
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		t.Fatal(err)
	}
	return len(entries)
}
