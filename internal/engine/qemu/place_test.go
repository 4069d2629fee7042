package qemu_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/erofs/go-erofs"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/qemu"
	"github.com/cloister-dev/cloister/internal/engine/qemu/qmp"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/test/emulator"
)

const (
	guestPort = 9000
	// testTimeout allows for busy hosts, because the guest CPU is emulated.
	testTimeout = 4 * time.Minute
)

// shared holds what all tests of a run use: the boot files, the image and the QEMU hardware description.
type shared struct {
	dir, program, kernels string
	hardware              qmp.Hardware
	kvm                   bool
	err                   error
}

var (
	sharedOnce sync.Once
	common     shared
)

func TestMain(m *testing.M) {
	code := m.Run()
	if common.dir != "" {
		_ = os.RemoveAll(common.dir)
	}
	os.Exit(code) //nolint:forbidigo // this is the tests' main
}

func prepare(tb testing.TB) shared {
	tb.Helper()
	if os.Geteuid() != 0 || runtime.GOARCH != "amd64" {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only setting
			tb.Fatal("needs root on an x86-64 host")
		}
		tb.Skip("needs root on an x86-64 host")
	}
	sharedOnce.Do(func() {
		common.kernels = emulator.Package(tb, "amd64", "linux-image-cloud-amd64")
		common.err = common.make()
	})
	if common.err != nil {
		tb.Fatal(common.err)
	}
	return common
}

func (s *shared) make() error {
	var err error
	if s.dir, err = os.MkdirTemp("", "qemu-test-"); err != nil {
		return err
	}
	for name, pkg := range map[string]string{"first": "./testdata/first", "guest": "../gvisor/testdata/guest"} {
		cmd := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", filepath.Join(s.dir, name), pkg)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w: %s", pkg, err, out)
		}
	}
	return errors.Join(s.findQEMU(), s.makeImage())
}

func (s *shared) findQEMU() (err error) {
	if s.program, err = exec.LookPath("qemu-system-x86_64"); err != nil {
		return err
	}
	if s.program, err = filepath.EvalSymlinks(s.program); err != nil {
		return err
	}
	args, requests := qmp.HardwareQuery(s.kvm)
	cmd := exec.Command(s.program, args...)
	input, err := cmd.StdinPipe() // open until QEMU exits
	if err != nil {
		return err
	}
	if _, err := io.WriteString(input, requests); err != nil {
		return err
	}
	out, err := cmd.Output()
	if err != nil {
		return err
	}
	s.hardware, err = qmp.ParseHardware(out, s.kvm)
	return err
}

// makeImage writes a root file system that contains only /guest.
func (s *shared) makeImage() error {
	raw, err := os.ReadFile(filepath.Join(s.dir, "guest"))
	if err != nil {
		return err
	}
	out, err := os.Create(filepath.Join(s.dir, "root.erofs"))
	if err != nil {
		return err
	}
	defer func() { _ = out.Close() }() // the image is checked by its use
	w := erofs.Create(out)
	for _, d := range []string{"/proc", "/dev", "/sys", "/tmp", "/etc"} {
		if err := w.Mkdir(d, 0o755); err != nil {
			return err
		}
	}
	f, err := w.Create("/guest")
	if err != nil {
		return err
	}
	if _, err := f.Write(raw); err != nil {
		return err
	}
	if err := f.Chmod(0o755); err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	st, err := out.Stat()
	if err != nil {
		return err
	}
	const block = 4096
	return out.Truncate((st.Size() + block - 1) / block * block)
}

// stubGroups is a stub for cgroups, which the gVisor engine's tests cover.
type stubGroups struct {
	engine.NoScheduler
	mu   sync.Mutex
	pids map[string]int
}

// Put implements groups.
func (u *stubGroups) Put(name string, pid int, _ types.Resources) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.pids[name] = pid
	return nil
}

// Usage implements groups.
func (u *stubGroups) Usage(name string) engine.Stats {
	u.mu.Lock()
	defer u.mu.Unlock()
	raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", u.pids[name]))
	s := engine.Stats{Time: time.Now()}
	if f := strings.Fields(string(raw)); len(f) > 1 {
		pages, _ := strconv.ParseInt(f[1], 10, 64)
		s.MemoryBytes = pages << 12
	}
	return s
}

// Remove implements groups.
func (u *stubGroups) Remove(_ context.Context, name string) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.pids, name)
	return nil
}

// testEnv holds the directories and networks that the engines of one test share.
type testEnv struct {
	shared
	root, scratch, saves string
	groups               *stubGroups
	networks             *guestnet.Manager
	wires                map[types.SandboxID]netip.Addr
}

func newTestEnv(tb testing.TB) *testEnv {
	tb.Helper()
	s := prepare(tb)
	dir, err := os.MkdirTemp("", "qemu") //nolint:usetesting // must be removed after Purge
	if err != nil {
		tb.Fatal(err)
	}
	p := &testEnv{
		shared: s, root: filepath.Join(dir, "run"), scratch: filepath.Join(dir, "disk"), saves: filepath.Join(dir, "saves"),
		groups: &stubGroups{pids: map[string]int{}}, wires: map[types.SandboxID]netip.Addr{},
	}
	for _, sub := range []string{p.scratch, p.saves} {
		if err := os.Mkdir(sub, 0o700); err != nil {
			tb.Fatal(err)
		}
	}
	tb.Cleanup(func() {
		if err := p.open(tb).Purge(context.Background()); err != nil {
			tb.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			tb.Error(err)
		}
	})
	return p
}

func (p *testEnv) open(tb testing.TB) *qemu.Engine {
	tb.Helper()
	e, err := qemu.New(qemu.Config{
		Root: p.root, Program: p.program, Hardware: p.hardware, KVM: p.kvm, Kernels: p.kernels, Groups: p.groups,
		InitBinary: func() ([]byte, error) { return os.ReadFile(filepath.Join(p.dir, "first")) },
	})
	if err != nil {
		tb.Fatal(err)
	}
	return e
}

// spec returns a guest of the usual size that runs the test program with args.
func (p *testEnv) spec(args ...string) engine.Spec {
	return engine.Spec{
		ID: types.NewSandboxID("testno"), RootFS: filepath.Join(p.dir, "root.erofs"), ScratchDir: p.scratch, Args: append([]string{"/guest"}, args...),
		Limits: types.Resources{MilliCPU: 1000, MemoryBytes: 128 << 20, DiskBytes: 256 << 20},
	}
}

// attach gives a guest a network of its own, as a node does.
func (p *testEnv) attach(tb testing.TB, s engine.Spec) engine.Spec {
	tb.Helper()
	if p.networks == nil {
		m, err := guestnet.New(guestnet.Config{Range: testRange(), Name: string(types.NewNodeID())})
		if err != nil {
			tb.Fatal(err)
		}
		p.networks = m
		tb.Cleanup(func() {
			if err := m.Purge(context.Background()); err != nil {
				tb.Error(err)
			}
			m.Close()
		})
	}
	a, err := p.networks.Acquire(tb.Context(), s.ID, guestnet.Policy{})
	if err != nil {
		tb.Fatal(err)
	}
	p.wires[s.ID], s.NetNS = a.GuestAddr, a.NetNS
	return s
}

var ranges atomic.Int32 // number of ranges allocated

// testRange returns a subnet in the upper half of the benchmarking range (RFC 2544). Each test in each process gets its own, so that two
// can run concurrently.
func testRange() netip.Prefix {
	const apart = 37 // makes a collision with the next PID unlikely
	n := os.Getpid() + apart*int(ranges.Add(1))
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, byte(n), 0}), 24)
}

func testContext(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	tb.Cleanup(cancel)
	return ctx
}

// ask sends a command to the test binary in a guest, and returns the response.
func (p *testEnv) ask(tb testing.TB, id types.SandboxID, command string) string {
	tb.Helper()
	conn := p.dial(tb, id)
	defer func() { _ = conn.Close() }() // nothing is lost
	if _, err := fmt.Fprintln(conn, command); err != nil {
		tb.Fatalf("%s: %v", command, err)
	}
	var out []string
	sc := bufio.NewScanner(conn)
	sc.Buffer(nil, 1<<20)
	for sc.Scan() && sc.Text() != "" {
		out = append(out, sc.Text())
	}
	if err := sc.Err(); err != nil {
		tb.Fatalf("%s: %v", command, err)
	}
	return strings.Join(out, "\n")
}

// dial retries until the guest listens.
func (p *testEnv) dial(tb testing.TB, id types.SandboxID) net.Conn {
	tb.Helper()
	ctx := testContext(tb)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", netip.AddrPortFrom(p.wires[id], guestPort).String())
		if err == nil {
			if err := conn.SetDeadline(time.Now().Add(testTimeout)); err != nil {
				tb.Fatal(err)
			}
			return conn
		}
		select {
		case <-ctx.Done():
			tb.Fatal(err)
		case <-tick.C:
		}
	}
}
