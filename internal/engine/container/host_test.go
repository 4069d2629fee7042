package container_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/erofs/go-erofs"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/cgroup"
	"github.com/cloister-dev/cloister/internal/engine/container"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

const (
	guestPort   = 9000
	testTimeout = 2 * time.Minute
)

// imageDir has the image that all tests use.
var imageDir string

var buildImage = sync.OnceValue(func() (err error) {
	if imageDir, err = os.MkdirTemp("", "container-image-"); err != nil {
		return err
	}
	files := map[string][]byte{
		"/etc/passwd": []byte("root:x:0:0::/root:/guest\nuser:x:1000:100::/home/user:/guest\n"), "/etc/gone": nil, "/replaced/old": nil,
	}
	programs := os.Getenv("TEST_GUESTS") //nolint:forbidigo // set in a VM, which has no compiler
	if programs == "" {
		programs = imageDir
		cmd := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", programs, "./testdata/probe", "../gvisor/testdata/guest")
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build the guests' programs: %w: %s", err, out)
		}
	}
	for _, name := range []string{"probe", "guest"} {
		if files["/"+name], err = os.ReadFile(filepath.Join(programs, name)); err != nil {
			return err
		}
	}
	return writeImage(filepath.Join(imageDir, "root.erofs"), files)
})

func TestMain(m *testing.M) {
	code := m.Run()
	if imageDir != "" {
		_ = os.RemoveAll(imageDir)
	}
	os.Exit(code) //nolint:forbidigo // this is the tests' main
}

func writeImage(path string, files map[string][]byte) error {
	out, err := os.Create(path)
	if err != nil {
		return err
	}
	w := erofs.Create(out)
	var errs []error
	for _, d := range []string{"/proc", "/dev", "/sys", "/tmp", "/etc", "/replaced"} {
		errs = append(errs, w.Mkdir(d, 0o755))
	}
	for name, content := range files {
		f, err := w.Create(name)
		if err != nil {
			return err
		}
		_, err = f.Write(content)
		errs = append(errs, err, f.Chmod(0o755), f.Close())
	}
	errs = append(errs, w.Close())
	st, err := out.Stat()
	if err != nil {
		return err
	}
	return errors.Join(append(errs, out.Truncate((st.Size()+4095)/4096*4096), out.Close())...)
}

// testHost has the directories, cgroups and networks that the engines of one test share.
type testHost struct {
	cfg       container.Config
	image     string
	parent    string
	networks  *guestnet.Manager
	addresses map[types.SandboxID]netip.Addr
}

func newTestHost(tb testing.TB) *testHost {
	tb.Helper()
	if os.Geteuid() != 0 {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only setting
			tb.Fatal("needs root")
		}
		tb.Skip("needs root")
	}
	must(tb, buildImage())
	dir := tb.TempDir()
	h := &testHost{image: filepath.Join(dir, "root.erofs"), parent: "cloister-" + string(types.NewNodeID()), addresses: map[types.SandboxID]netip.Addr{}}
	image, err := os.ReadFile(filepath.Join(imageDir, "root.erofs")) // its own inode, so that its loop device is this test's
	must(tb, errors.Join(err, os.WriteFile(h.image, image, 0o600)))
	groups, err := cgroup.Open(h.parent, dir, 0, slog.New(slog.DiscardHandler))
	must(tb, err)
	h.cfg = container.Config{Root: filepath.Join(dir, "run"), Cgroups: groups.Groups()}
	tb.Cleanup(func() {
		if err := errors.Join(container.Purge(context.Background(), h.cfg), groups.Purge(context.Background())); err != nil {
			tb.Error(err)
		}
		if left := h.cgroups(""); len(left) > 0 {
			tb.Errorf("cgroups after a purge: %v", left)
		}
	})
	return h
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func testContext(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	tb.Cleanup(cancel)
	return ctx
}

// await polls until done reports true.
func await(tb testing.TB, what string, done func() bool) {
	tb.Helper()
	polltest.UntilWithin(tb, testTimeout, what, done)
}

func (h *testHost) open(tb testing.TB) *container.Engine {
	tb.Helper()
	e, err := container.New(tb.Context(), h.cfg)
	must(tb, err)
	return e
}

// spec returns a guest that runs the test program with args.
func (h *testHost) spec(args ...string) engine.Spec {
	return engine.Spec{
		ID: types.NewSandboxID("testno"), RootFS: h.image, ScratchDir: h.cfg.Root, Args: append([]string{"/guest"}, args...),
		Limits: types.Resources{MilliCPU: 1000, MemoryBytes: 128 << 20, DiskBytes: 64 << 20},
	}
}

var ranges atomic.Int32 // number of ranges allocated

// attach gives a guest a network of its own, as a node does.
func (h *testHost) attach(tb testing.TB, s engine.Spec) engine.Spec {
	tb.Helper()
	if h.networks == nil {
		// A subnet of the benchmarking range (RFC 2544) that concurrent tests are unlikely to have.
		subnet := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, byte(os.Getpid() + 37*int(ranges.Add(1))), 0}), 24)
		m, err := guestnet.New(guestnet.Config{Range: subnet, Name: string(types.NewNodeID())})
		must(tb, err)
		h.networks = m
		tb.Cleanup(func() {
			if err := m.Purge(context.Background()); err != nil {
				tb.Error(err)
			}
			m.Close()
		})
	}
	a, err := h.networks.Acquire(tb.Context(), s.ID, guestnet.Policy{})
	must(tb, err)
	h.addresses[s.ID], s.NetNS = a.GuestAddr, a.NetNS
	return s
}

// server returns a guest that ask can talk to.
func (h *testHost) server(tb testing.TB) engine.Spec {
	tb.Helper()
	return h.attach(tb, h.spec("serve", fmt.Sprint(":", guestPort)))
}

// ask sends a command to a server, and returns the response.
func (h *testHost) ask(tb testing.TB, id types.SandboxID, command string) string {
	tb.Helper()
	var conn net.Conn
	await(tb, "the guest to listen", func() bool {
		conn, _ = net.DialTimeout("tcp", netip.AddrPortFrom(h.addresses[id], guestPort).String(), time.Second)
		return conn != nil
	})
	defer func() { _ = conn.Close() }()
	must(tb, conn.SetDeadline(time.Now().Add(testTimeout)))
	_, err := fmt.Fprintln(conn, command)
	must(tb, err)
	var out []string
	sc := bufio.NewScanner(conn)
	for sc.Scan() && sc.Text() != "" {
		out = append(out, sc.Text())
	}
	must(tb, sc.Err())
	return strings.Join(out, "\n")
}

// probe starts the probe, and returns its guest and the lines of its result.
func (h *testHost) probe(tb testing.TB, e engine.Engine, what string) (engine.Spec, []string) {
	tb.Helper()
	s, out := h.spec(), tb.TempDir()
	s.Args, s.Mounts = []string{"/probe", what}, []engine.Mount{{Dir: out, Path: "/out"}}
	must(tb, e.Start(testContext(tb), s))
	var result []byte
	await(tb, "the probe's result", func() bool {
		result, _ = os.ReadFile(filepath.Join(out, "result"))
		return len(result) > 0
	})
	return s, strings.Split(string(result), "\n")
}

// cgroups returns the directories that match a pattern below the parent, in all hierarchies.
func (h *testHost) cgroups(pattern string) []string {
	v1, _ := filepath.Glob(filepath.Join("/sys/fs/cgroup/*", h.parent, pattern))
	v2, _ := filepath.Glob(filepath.Join("/sys/fs/cgroup", h.parent, pattern))
	return append(v1, v2...)
}

// loopDevices returns the files of this host that a loop device has.
func (h *testHost) loopDevices() (files []string) {
	names, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
	for _, name := range names {
		if raw, _ := os.ReadFile(name); strings.HasPrefix(string(raw), filepath.Dir(h.image)+"/") {
			files = append(files, strings.TrimSpace(string(raw)))
		}
	}
	return files
}

// leaked returns what guests have left on the host.
func (h *testHost) leaked(t *testing.T) []string {
	t.Helper()
	await(t, "the kernel to free the loop devices", func() bool { return len(h.loopDevices()) == 0 })
	out, err := filepath.Glob(filepath.Join(h.cfg.Root, "[^.]*"))
	must(t, err)
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	must(t, err)
	if strings.Contains(string(mounts), "/dev/shm/") {
		out = append(out, "a mount below /dev/shm")
	}
	for _, pid := range cgroup.Descendants(os.Getpid()) {
		out = append(out, fmt.Sprint("process ", pid))
	}
	return append(out, h.cgroups("*/cgroup.procs")...)
}
