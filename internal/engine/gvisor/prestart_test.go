package gvisor

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// TestPrestart checks that a guest uses a prestarted sentry with the same CPU count, and that StopPrestarted deletes the rest.
func TestPrestart(t *testing.T) {
	p := newTestEnv(t)
	e, ctx := p.open(t), testContext(t)
	for range 2 {
		if err := e.Prestart(ctx, 2000); err != nil {
			t.Fatal(err)
		}
	}
	if two, one := e.Prestarted(1500), e.Prestarted(1000); two != 2 || one != 0 {
		t.Errorf("%d sentries prestarted for two CPUs and %d for one; want 2 and 0", two, one)
	}
	if all, err := e.List(ctx); err != nil || len(all) != 0 {
		t.Errorf("listed as guests: %v, %v; want none", all, err)
	}
	pid := e.pool.sentries[0].proc.PID
	spec := p.spec(t, "sleep")
	if err := e.Start(ctx, spec); err != nil {
		t.Fatal(err)
	}
	if g, err := e.guests.Find(spec.ID); err != nil || g.proc.PID != pid {
		t.Errorf("the guest runs in process %v, %v; want the oldest prestarted sentry, %d", g, err, pid)
	}
	if got := findSentries(e.bundle(spec.ID)); !slices.Equal(got, []int{pid}) {
		t.Errorf("processes %v name the guest in their command line; want %d", got, pid)
	}
	if got := e.Prestarted(2000); got != 1 {
		t.Errorf("%d are left; want 1", got)
	}
	if err := e.Stop(ctx, spec.ID); err != nil {
		t.Error(err)
	}
	e.StopPrestarted(ctx)
	if left := p.leakedResources(t); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestStartsLeaveNoSockets disables the garbage collector, which would hide leaked sockets.
func TestStartsLeaveNoSockets(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	p := newTestEnv(t)
	e, ctx := p.open(t), testContext(t)
	for _, parked := range []int{0, 1} {
		for range parked {
			if err := e.Prestart(ctx, 2000); err != nil {
				t.Fatal(err)
			}
		}
		spec := p.spec(t, "sleep")
		spec.NetNS = newWireAt(t, parked).path
		before := packetSockets(t)
		if err := e.Start(ctx, spec); err != nil {
			t.Fatal(err)
		}
		if now := packetSockets(t); now != before {
			t.Errorf("with %d prestarted: %d packet sockets after a start, %d before", parked, now, before)
		}
		if err := e.Stop(ctx, spec.ID); err != nil {
			t.Error(err)
		}
	}
}

// packetSockets counts the packet sockets that this process has open.
func packetSockets(t *testing.T) int {
	t.Helper()
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, f := range files {
		fd, err := strconv.Atoi(f.Name())
		if err != nil {
			t.Fatal(err)
		}
		if family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); err == nil && family == unix.AF_PACKET {
			n++
		}
	}
	return n
}

// TestConcurrentPrestartsShareNoSockets checks that sentries started concurrently do not inherit each other's sockets, which would let one impersonate another.
func TestConcurrentPrestartsShareNoSockets(t *testing.T) {
	p := newTestEnv(t)
	e, ctx := p.open(t), testContext(t)
	var all errgroup.Group
	for range 16 {
		all.Go(func() error { return e.Prestart(ctx, 1000) })
	}
	if err := all.Wait(); err != nil {
		t.Fatal(err)
	}
	owner := map[string]int{}
	for _, one := range e.pool.sentries {
		for _, socket := range socketsOf(t, one.proc.PID) {
			if other, taken := owner[socket]; taken {
				t.Errorf("sentries %d and %d both have %s", other, one.proc.PID, socket)
			}
			owner[socket] = one.proc.PID
		}
	}
	if len(owner) < 16 {
		t.Errorf("%d sockets: want at least one for each sentry", len(owner))
	}
	e.StopPrestarted(ctx)
}

// socketsOf returns the distinct sockets that a process has open.
func socketsOf(t *testing.T, pid int) []string {
	t.Helper()
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, entry := range entries {
		to, err := os.Readlink(filepath.Join(dir, entry.Name()))
		if err == nil && strings.HasPrefix(to, "socket:") && !slices.Contains(out, to) {
			out = append(out, to)
		}
	}
	return out
}

// TestStartWithDeadPrestartedSentry checks that a guest starts even if its prestarted sentry has died.
func TestStartWithDeadPrestartedSentry(t *testing.T) {
	p := newTestEnv(t)
	e, ctx := p.open(t), testContext(t)
	if err := e.Prestart(ctx, 1500); err != nil {
		t.Fatal(err)
	}
	if err := e.pool.sentries[0].proc.Kill(); err != nil {
		t.Fatal(err)
	}
	spec := p.spec(t, "sleep")
	if err := e.Start(ctx, spec); err != nil {
		t.Fatal(err)
	}
	if err := e.Stop(ctx, spec.ID); err != nil {
		t.Error(err)
	}
}

// TestPrestartedSentriesExitWithDaemon checks that prestarted sentries exit with their daemon, and that the next daemon cleans up after them.
func TestPrestartedSentriesExitWithDaemon(t *testing.T) {
	p := newTestEnv(t)
	e, ctx := p.open(t), testContext(t)
	if err := e.Prestart(ctx, 1500); err != nil {
		t.Fatal(err)
	}
	one := e.pool.sentries[0]
	if err := one.assignSock.Close(); err != nil { // as when the process exits
		t.Fatal(err)
	}
	await(t, "a prestarted sentry to exit", one.proc.Ended)
	one.proc.killAndClose(ctx)
	e.pool.sentries = nil
	e.StopPrestarted(ctx) // stops the mount servers
	p.open(t)             // as the next process does
	if left := p.leakedResources(t); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestPrestartedSentryExpires(t *testing.T) {
	p := newTestEnv(t)
	e, ctx := p.open(t), testContext(t)
	if err := e.Prestart(ctx, 1000); err != nil {
		t.Fatal(err)
	}
	e.pool.sentries[0].created = time.Now().Add(-2 * prestartTTL)
	if got := e.takePrestarted(guestCPUs(1000)); got != nil {
		t.Errorf("got %s; want none", got.id)
	}
	e.discardStale(ctx)
	e.StopPrestarted(ctx) // stops the mount servers
	if left := p.leakedResources(t); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}
