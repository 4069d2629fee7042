package vmm_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/binary"
	"encoding/hex"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim/claimtest"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// guest is a system that fits into a boot sector. See testdata/guest.asm.
//
//go:embed testdata/guest.bin
var guest []byte

// testTimeout is a generous timeout, because other tests may be loading the host.
const testTimeout = 2 * time.Minute

// host is the environment of a VM manager, which a test may reopen.
type host struct {
	engine.NoScheduler
	policy atomic.Pointer[guestnet.Policy] // the latest of any VM

	dir string
	// space admits the work of all projects.
	space claimtest.Limit

	mu           sync.Mutex
	held         types.Resources
	maxResources types.Resources
	pids         map[string]int
}

func newHost(t *testing.T) *host {
	t.Helper()
	if os.Geteuid() != 0 {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only environment variable
			t.Fatal("VMs need root")
		}
		t.Skip("VMs need root")
	}
	h := &host{dir: t.TempDir(), pids: map[string]int{}, maxResources: types.Resources{MilliCPU: 4000, MemoryBytes: 1 << 30, DiskBytes: 10 << 30}}
	h.space.Left.Store(1 << 40)
	return h
}

func (h *host) WithClaim(ctx context.Context, _ types.Project) (inner context.Context, done func()) {
	return diskclaim.With(ctx, &h.space), func() {}
}

func (h *host) open(t *testing.T) *vmm.Manager {
	t.Helper()
	ms, err := vmm.New(t.Context(), vmm.Config{Dir: h.dir, Node: "aaaaaa", Cgroups: h, Networks: h, Capacity: h, Disk: h, Agent: func() ([]byte, error) { return []byte("agent"), nil }, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if err := ms.Recover(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ms.Close()
		if err := ms.Purge(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	return ms
}

// Put implements groups.
func (h *host) Put(name string, pid int, _ types.Resources) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pids[name] = pid
	return nil
}

// Remove implements groups.
func (h *host) Remove(_ context.Context, name string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if pid := h.pids[name]; pid > 0 {
		_ = unix.Kill(pid, unix.SIGKILL) // it may have exited
	}
	delete(h.pids, name)
	return nil
}

func (h *host) pid(id types.VMID) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pids[string(id)]
}

// diskBytes returns the disk size that the guest sees.
func (h *host) diskBytes(t *testing.T, id types.VMID) int64 {
	t.Helper()
	f, err := os.Open(filepath.Join(h.dir, string(id), "disk"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	var size [8]byte
	if _, err := f.ReadAt(size[:], 24); err != nil { // its offset in the qcow2 header
		t.Fatal(err)
	}
	return int64(binary.BigEndian.Uint64(size[:]))
}

// Acquire implements networks. VMs have no network in these tests.
func (h *host) Acquire(_ context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error) {
	h.policy.Store(&p)
	return guestnet.Attachment{SandboxID: id}, nil
}

// Adopt implements networks.
func (h *host) Adopt(context.Context, guestnet.Attachment, guestnet.Policy) error { return nil }

// SetPolicy implements networks.
func (h *host) SetPolicy(_ context.Context, _ types.SandboxID, p guestnet.Policy) error {
	h.policy.Store(&p)
	return nil
}

func (h *host) Release(context.Context, types.SandboxID) error { return nil }

// Claim implements capacity.
func (h *host) Allocate(_ context.Context, what string, size types.Resources) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	next := h.held.Add(size)
	if next.MilliCPU > h.maxResources.MilliCPU || next.MemoryBytes > h.maxResources.MemoryBytes || next.DiskBytes > h.maxResources.DiskBytes {
		return errdefs.Exhaustedf("no room for %s", what)
	}
	h.held = next
	return nil
}

// Adjust implements capacity.
func (h *host) Adjust(_ context.Context, by types.Resources) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.held = h.held.Add(by)
	return nil
}

func (h *host) allocatedResources() types.Resources {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.held
}

// putImage gives the node the test guest's image, and returns its digest.
func putImage(t *testing.T, ms *vmm.Manager) string {
	t.Helper()
	disk := append(bytes.Clone(guest), make([]byte, 1<<20-len(guest))...)
	sum := sha256.Sum256(disk)
	digest := "sha256:" + hex.EncodeToString(sum[:])
	if err := ms.PutImage(t.Context(), digest, bytes.NewReader(disk)); err != nil {
		t.Fatal(err)
	}
	return digest
}

// putGuest returns a new VM based on that image.
func putGuest(t *testing.T, ms *vmm.Manager, name string) types.VM {
	t.Helper()
	digest := putImage(t, ms)
	machine := types.VM{
		ID: types.NewVMID(), Name: name, Node: "aaaaaa", Image: digest, Format: types.DiskRaw, CPUs: 1, MemoryBytes: 64 << 20, DiskBytes: 16 << 20,
	}
	if got, err := ms.Put(t.Context(), machine, &types.FirstBoot{User: "user"}); err != nil || got.Status.State != types.VMStopped {
		t.Fatalf("created: %+v, %v; want a stopped VM", got.Status, err)
	}
	return machine
}

func do(t *testing.T, ms *vmm.Manager, id types.VMID, action types.VMAction, grace time.Duration) {
	t.Helper()
	if _, err := ms.Command(t.Context(), id, action, grace); err != nil {
		t.Fatalf("%s: %v", action, err)
	}
}

// await waits until a VM is in a state, and returns the reason.
func await(t *testing.T, ms *vmm.Manager, id types.VMID, want types.VMState) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for {
		all, revision := ms.List()
		for _, m := range all {
			if m.ID == id && m.Status.State == want {
				return m.Status.Reason
			}
		}
		if ctx.Err() != nil {
			t.Fatalf("VMs: %+v; want %s to be %s", all, id, want)
		}
		ms.Follow(ctx, revision)
	}
}

// awaitOther waits until a VM runs in a new process. The stopped state in between may be missed.
func awaitOther(t *testing.T, h *host, ms *vmm.Manager, id types.VMID, before int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for {
		_, revision := ms.List()
		if now := h.pid(id); now != 0 && now != before {
			await(t, ms, id, types.VMRunning)
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("VM %s was not started again", id)
		}
		ms.Follow(ctx, revision)
	}
}

// expect reads a console until it has printed a text.
func expect(t *testing.T, from io.Reader, want string) {
	t.Helper()
	got, buf := "", make([]byte, 256)
	for !strings.Contains(got, want) {
		n, err := from.Read(buf)
		got += string(buf[:n])
		if err != nil {
			t.Fatalf("console: %q, %v; want %q", got, err, want)
		}
	}
}

func console(t *testing.T, ms *vmm.Manager, id types.VMID) io.ReadWriter {
	t.Helper()
	c, err := ms.Console(id)
	if err != nil {
		t.Fatal(err)
	}
	stop := time.AfterFunc(testTimeout, func() { _ = c.Close() })
	t.Cleanup(func() { stop.Stop(); _ = c.Close() })
	return c
}
