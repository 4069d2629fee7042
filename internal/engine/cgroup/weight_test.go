package cgroup

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup/cgrouptest"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// allocArg makes the test binary use 128 MiB of memory and exit. spinArg makes it compute once its input is closed. daemonArg makes
// it schedule the guests of withBusyGuests.
const (
	allocArg  = "alloc"
	spinArg   = "spin"
	daemonArg = "daemon"
)

func TestMain(m *testing.M) {
	MaybeGuard()
	switch args := strings.Join(os.Args[1:], " "); {
	case args == allocArg:
		runtime.KeepAlive(bytes.Repeat([]byte{1}, 128<<20))
	case args == spinArg:
		_, _ = os.Stdin.Read([]byte{0})
		for began := time.Now(); time.Since(began) < 5*time.Minute; {
			runtime.KeepAlive(began)
		}
	case strings.HasPrefix(args, daemonArg):
		if c, err := Open(os.Args[2], os.Args[3], 0, slog.New(slog.DiscardHandler)); err == nil {
			for i := range busyGuests() {
				c.Groups().Assign(guestName(i), engine.Tenant{Project: "a", MilliCPU: busyMilliCPU, TakesTurns: true})
			}
			c.Schedule(context.Background(), "/proc/self/exe")
		}
	default:
		m.Run()
	}
}

const busyMilliCPU = 1500

func busyGuests() int                 { return 12 * runtime.NumCPU() }
func guestName(i int) types.SandboxID { return types.SandboxID(fmt.Sprint("g", i)) }

// withBusyGuests starts guests that compute, in the host's cgroups of either version.
func withBusyGuests(t *testing.T) *Manager {
	t.Helper()
	cgrouptest.NeedRoot(t)
	c, err := Open("cloister-test-"+string(types.NewNodeID()), t.TempDir(), 0, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() {
		running.Wait()
		if err := c.Purge(context.Background()); err != nil {
			t.Error(err)
		}
	})
	for i := range busyGuests() {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", spinArg)
		input, _ := cmd.StdinPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		running.Go(func() { _ = cmd.Wait() })
		if err := c.Groups().Put(string(guestName(i)), cmd.Process.Pid, types.Resources{MilliCPU: busyMilliCPU}); err != nil {
			t.Fatal(err)
		}
		_ = input.Close()
	}
	return c
}

// weighing returns how many of the busy guests have a weight.
func weighing(c *Manager, milliCPU int64) (n int) {
	want := c.weight(milliCPU)
	for i := range busyGuests() {
		if got, _ := os.ReadFile(c.File(guestName(i), "cpu", want.file)); string(bytes.TrimSpace(got)) == want.value {
			n++
		}
	}
	return n
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	polltest.UntilWithin(t, time.Minute, what, done)
}

func TestSharesOfBusyGuests(t *testing.T) {
	c := withBusyGuests(t)
	const alone, saved = 0, 1
	for i := range busyGuests() {
		c.Groups().Assign(guestName(i), engine.Tenant{Project: strconv.FormatBool(i == alone), MilliCPU: busyMilliCPU, TakesTurns: true})
	}
	ctx, cancel := context.WithCancel(t.Context())
	var scheduling sync.WaitGroup
	stop := func() { cancel(); scheduling.Wait() }
	defer stop()
	scheduling.Go(func() { c.Schedule(ctx, "/proc/self/exe") })
	await(t, "the guests waited", func() bool { return c.Groups().Contention() > 0.3 })

	defer c.Prioritize(guestName(saved), engine.GuestStopped)()
	before := map[types.SandboxID]time.Duration{}
	for _, id := range []types.SandboxID{"", guestName(alone), guestName(saved)} {
		before[id] = c.CPUTime(id)
	}
	used := func(id types.SandboxID) time.Duration { return c.CPUTime(id) - before[id] }
	await(t, "the guests computed", func() bool { return used("") > time.Duration(busyGuests())*100*time.Millisecond })
	// The sums continue, because other programs can crowd one guest's CPU for a second.
	await(t, "the only guest of a project and the guest with an operation had twice an equal share", func() bool {
		equal := used("") / time.Duration(busyGuests())
		return used(guestName(alone)) >= 2*equal && used(guestName(saved)) >= 2*equal
	})
	if stop(); weighing(c, busyMilliCPU) != busyGuests() {
		t.Errorf("after the stop, only %d guests have their own weights", weighing(c, busyMilliCPU))
	}
}

func TestGuardRestoresWeights(t *testing.T) {
	c := withBusyGuests(t)
	c.markContended(false)
	flag, err := c.OpenContention()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = flag.Close() }()
	daemon := exec.CommandContext(t.Context(), "/proc/self/exe", daemonArg, c.parent, c.root)
	if err := daemon.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = daemon.Process.Kill(), daemon.Wait() }()
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		_ = daemon.Process.Signal(syscall.SIGCONT)
		await(t, "the guests waited", func() bool { return weighing(c, 0) > busyGuests()/2 && IsContended(int(flag.Fd())) })
		_ = daemon.Process.Signal(signal)
		await(t, "the weights returned after the daemon was "+signal.String(), func() bool {
			return weighing(c, busyMilliCPU) == busyGuests() && !IsContended(int(flag.Fd()))
		})
	}
}

// BenchmarkWeights measures the scheduler's system calls.
func BenchmarkWeights(b *testing.B) {
	c, err := Open("cloister-test-"+string(types.NewNodeID()), b.TempDir(), 0, slog.New(slog.DiscardHandler))
	if err == nil {
		b.Cleanup(func() { _ = c.Purge(context.Background()) })
		err = c.Create("g", 0, defaultWeight)
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Run("read", func(b *testing.B) {
		for b.Loop() {
			c.CPUTime("g")
		}
	})
	b.Run("write", func(b *testing.B) {
		for i := int64(1); b.Loop(); i++ {
			c.setWeight("g", (1+i%2)*defaultWeight)
		}
	})
}

func FuzzParseCPUTime(f *testing.F) {
	for file, want := range map[string]time.Duration{
		"1500\n": 1500, "usage_usec 7\nuser_usec 5\n": 7 * time.Microsecond, "": 0, "-1\n": 0, "usage_usec 9223372036854775807\n": 0,
	} {
		if got := ParseCPUTime([]byte(file)); got != want {
			f.Errorf("%q: %v, want %v", file, got, want)
		}
		f.Add([]byte(file))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		if got := ParseCPUTime(file); got < 0 {
			t.Errorf("%q: %v", file, got)
		}
	})
}
