package gvisor

import (
	"bufio"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/memwatch"
)

// TestOOMKillsLargestProcess has one process exceed the memory limit, before and after a checkpoint.
func TestOOMKillsLargestProcess(t *testing.T) {
	p := newTestEnv(t)
	ctx := testContext(t)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: 128 << 20, DiskBytes: 64 << 20})
	w.ask(t, "keep an hour of work")
	greedy := func(e *Engine, s engine.Spec, w wire) {
		t.Helper()
		if got := w.ask(t, "hog "+strconv.Itoa(1<<30)); got != "signal: killed" {
			t.Errorf("the greedy process: %s, want it killed", got)
		}
		if got := w.ask(t, "kept"); got != "an hour of work" {
			t.Errorf("the first process has %q", got)
		}
		k, err := e.Killed(ctx, s.ID)
		if err != nil || k.PID <= 1 || k.Name == "" || k.MemoryBytes <= 0 || k.LimitBytes != s.Limits.MemoryBytes {
			t.Errorf("the engine reports %+v, %v", k, err)
		}
		if log := w.ask(t, "dmesg"); !strings.Contains(log, "Killed process "+strconv.Itoa(k.PID)+" ("+k.Name+")") {
			t.Errorf("the guest's kernel log does not name it: %s", log)
		}
	}
	greedy(e, s, w)
	greedy(p.open(t), s, w) // a new engine adopts the guest
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	s2, w2 := p.startRestored(t, e, s, dir, 1)
	greedy(e, s2, w2)
}

// TestOneLargeCallSparesTheGuest has a process ask for far more memory than the cgroup allows in a single system call.
func TestOneLargeCallSparesTheGuest(t *testing.T) {
	const killed, noMemory, ok = "signal: killed", "cannot allocate memory", "<nil>"
	e, s, w := serving(t, newTestEnv(t), types.Resources{MilliCPU: 2000, MemoryBytes: 48 << 20, DiskBytes: 1 << 30})
	for _, tt := range []struct{ call, want string }{
		{"read", killed},
		{"readv", killed},
		{"pread", killed},
		{"short-read", ok},
		{"write", killed},
		{"getrandom", killed},
		{"process_vm_readv", killed},
		{"io_submit", killed},
		{"memfd-writev", noMemory},
		{"memfd-fallocate", noMemory},
		{"populate", ok},
		{"map-locked", ok},
		{"mlock", ok},
		{"mlockall", ok},
	} {
		if got := w.ask(t, "gulp "+tt.call); got != tt.want {
			t.Fatalf("%s: got %q, want %q", tt.call, got, tt.want)
		}
		if tt.want == killed {
			if k, err := e.Killed(testContext(t), s.ID); err != nil || k.PID <= 1 {
				t.Fatalf("%s: the engine reports %+v, %v", tt.call, k, err)
			}
		}
		if got := w.ask(t, "spawn"); got != ok {
			t.Fatalf("the command after %s: %s", tt.call, got)
		}
	}
}

// TestHoardingSparesTheGuest has a process acquire one kind of resource without end. It alone must fail, although its own memory is small.
func TestHoardingSparesTheGuest(t *testing.T) {
	const killed, noMemory, noSpace = "signal: killed", "cannot allocate memory", "no space left on device"
	testHoarding(t, map[string]string{
		"shm": noSpace, "semaphores": noSpace, "memfd": killed, "pipes": killed, "sockets": killed, "mincore": noMemory, "high-descriptor": noMemory,
	})
}

// TestHoardingOfSmallObjects does the same with resources that take many system calls to exhaust.
func TestHoardingOfSmallObjects(t *testing.T) {
	const killed, noSpace = "signal: killed", "no space left on device"
	testHoarding(t, map[string]string{
		"messages": noSpace, "timers": noSpace, "descriptors": killed, "mappings": killed, "threads": killed,
		"processes": killed + " or resource temporarily unavailable",
	})
}

func testHoarding(t *testing.T, endByKind map[string]string) {
	t.Helper()
	for kind, want := range endByKind {
		t.Run(kind, func(t *testing.T) {
			p := newTestEnv(t)
			p.sentryBytes = 64 << 20
			_, _, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: 64 << 20, DiskBytes: 64 << 20})
			conn, err := w.dial(t)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			_ = conn.SetDeadline(time.Now().Add(10 * time.Minute)) // up to a million system calls
			_, _ = fmt.Fprintln(conn, "hoard", kind)               // the read reports a failure
			line, err := bufio.NewReader(conn).ReadString('\n')
			got, bystander, _ := strings.Cut(line, "; bystander signal: ")
			// Segments and processes fill the guest's own memory, so that the largest process is killed, as on Linux.
			if err != nil || !slices.Contains(strings.Split(want, " or "), got) || bystander != "terminated\n" && kind != "shm" && kind != "processes" {
				t.Errorf("got %q, %v; want %q", line, err, want)
			}
			if got := w.ask(t, "spawn"); got != "<nil>" {
				t.Errorf("the next command: %s", got)
			}
		})
	}
}

// TestHoardingByExemptProcess has a process with oom_score_adj -1000 fill the memory.
func TestHoardingByExemptProcess(t *testing.T) {
	_, _, w := serving(t, newTestEnv(t), types.Resources{MilliCPU: 2000, MemoryBytes: 64 << 20, DiskBytes: 64 << 20})
	if got := w.ask(t, "hoard exempt"); got != "signal: killed; bystander signal: killed" {
		t.Errorf("got %q, want both processes killed", got)
	}
}

// TestHoardingOfSharedMemory checks the common limit of System V segments and tmpfs mounts, also after a restore.
func TestHoardingOfSharedMemory(t *testing.T) {
	p := newTestEnv(t)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: 64 << 20, DiskBytes: 256 << 20})
	w.ask(t, "hoard shm")
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	_, w = p.startRestored(t, e, s, dir, 1)
	if got := w.ask(t, "write /dev/shm/a 8388608"); !strings.HasSuffix(got, "ENOSPC") {
		t.Errorf("write to tmpfs: %s", got)
	}
}

// TestFileLimit fills the disk's inodes, and then the sentry's heap with metadata that needs few inodes.
func TestFileLimit(t *testing.T) {
	const full, ok = "no space left on device", "<nil>"
	p, memory := newTestEnv(t), int64(512<<20)
	if *manyFiles == 0 {
		p.sentryBytes, memory = 48<<20, 16<<20
	}
	_, _, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: memory, DiskBytes: 64 << 20})
	want := func(command, answer string) {
		t.Helper()
		if got := w.ask(t, command); !strings.HasSuffix(got, answer) {
			t.Fatalf("%s: got %q, want %q", command, got, answer)
		}
	}
	want("put /etc/new text", ok) // copies /etc up from the image
	want("files /n "+strconv.FormatInt(2*memwatch.MaxFiles(memory), 10), full)
	want("inodes /", strconv.FormatInt(memwatch.MaxFiles(memory), 10)+" 0")
	want("spawn", ok)
	want("rm /etc/gone", ok) // needs a whiteout
	want("rmall /n/0", ok)
	want("put /again text", ok)

	want("attributes /a", full)
	want("spawn", ok)
	want("put /again other text", ok)
	want("rmall /a", ok)
	await(t, "space for a file", func() bool { return w.ask(t, "put /last text") == ok })
	if log := w.ask(t, "dmesg"); strings.Contains(log, "Out of memory") {
		t.Errorf("a process was killed: %s", log)
	}
}

// TestTmpfsLimitIsHalfOfMemory checks the Linux default, with which a full tmpfs returns ENOSPC instead of causing an OOM.
func TestTmpfsLimitIsHalfOfMemory(t *testing.T) {
	t.Run("new", func(t *testing.T) { testTmpfs(t, func(e *Engine) engine.Engine { return e }) })
	t.Run("prestarted", func(t *testing.T) { testTmpfs(t, func(e *Engine) engine.Engine { return alwaysPrestarted{e} }) })
}

func testTmpfs(t *testing.T, with func(*Engine) engine.Engine) {
	t.Helper()
	p, w := newTestEnv(t), newWire(t)
	s := p.spec(t, "serve", ":"+strconv.Itoa(guestPort))
	s.NetNS, s.Limits = w.path, types.Resources{MilliCPU: 2000, MemoryBytes: 128 << 20, DiskBytes: 64 << 20}
	if err := with(p.open(t)).Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	if got := w.ask(t, "mount"); got != "<nil>" {
		t.Fatal(got)
	}
	for _, dir := range []string{"/dev/shm", "/mnt/t"} {
		want := strconv.FormatInt(s.Limits.MemoryBytes/2, 10) + " ENOSPC"
		if got := w.ask(t, "write "+dir+"/a "+strconv.FormatInt(s.Limits.MemoryBytes, 10)); got != want {
			t.Errorf("%s: %s, want %s", dir, got, want)
		}
		w.ask(t, "rm "+dir+"/a")
	}
}

// TestFullTmpfsMountsLeaveMemory fills two tmpfs mounts whose sizes add up to the guest's memory.
func TestFullTmpfsMountsLeaveMemory(t *testing.T) {
	_, _, w := serving(t, newTestEnv(t), types.Resources{MilliCPU: 2000, MemoryBytes: 128 << 20, DiskBytes: 64 << 20})
	for _, step := range [][2]string{
		{"mount", "<nil>"},
		{"write /dev/shm/a 134217728", "ENOSPC"},
		{"allocate /mnt/t/a 50000000", "no space left on device"},
		{"write /mnt/t/a 134217728", "ENOSPC"},
		{"spawn", "<nil>"},
		{"write /disk 1048576", "ok"},
		{"rm /dev/shm/a", "<nil>"},
		{"write /mnt/t/a 67108864", "ok"},
	} {
		if got := w.ask(t, step[0]); !strings.HasSuffix(got, step[1]) {
			t.Fatalf("%s: got %q, want %q", step[0], got, step[1])
		}
	}
}

// TestTmpfsLimitAppliesToEveryWrite fills the second mount without the write calls. The mount regains its size when space is freed, also
// after a restore.
func TestTmpfsLimitAppliesToEveryWrite(t *testing.T) {
	p := newTestEnv(t)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: 128 << 20, DiskBytes: 256 << 20})
	run := func(steps ...[2]string) {
		t.Helper()
		for _, step := range steps {
			if got := w.ask(t, step[0]); !strings.HasSuffix(got, step[1]) {
				t.Fatalf("%s: got %q, want %q", step[0], got, step[1])
			}
		}
	}
	run([][2]string{
		{"mount", "<nil>"},
		{"write /dev/shm/a 134217728", "ENOSPC"},
		{"sendfile /mnt/t/a 50000000", "no space left on device"},
		{"spawn", "<nil>"},
		{"mapwrite /mnt/t/a 67108864", "bus error"},
		{"spawn", "<nil>"},
	}...)
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	_, w = p.startRestored(t, e, s, dir, 1)
	run([2]string{"rm /dev/shm/a", "<nil>"}, [2]string{"mapwrite /mnt/t/a 67108864", "<nil>"})
}

// TestExhaustedMemoryKeepsTheFiles has the first process fill the memory, so that there is no process to kill.
func TestExhaustedMemoryKeepsTheFiles(t *testing.T) {
	p := newTestEnv(t)
	e, s, w := serving(t, p, types.Resources{MilliCPU: 2000, MemoryBytes: 128 << 20, DiskBytes: 64 << 20})
	if got := w.ask(t, "put /work an hour of work"); got != "<nil>" {
		t.Fatal(got)
	}
	w.ask(t, "write /dev/shm/a "+strconv.Itoa(128<<20))
	w.sendNoWait(t, "alloc "+strconv.Itoa(96<<20))
	if k, err := e.Killed(testContext(t), s.ID); err != nil || !k.Exhausted {
		t.Fatalf("the engine reports %+v, %v", k, err)
	}
	dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveFiles, Hold: true})
	_, w2 := p.startRestored(t, e, s, dir, 1)
	if got := w2.ask(t, "cat /work"); got != "an hour of work" {
		t.Errorf("the restored file contains %q", got)
	}
}
