package vmm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// groups manages cgroups.
type groups interface {
	engine.CPUScheduler
	// Put moves a process into the named cgroup, which it creates if necessary.
	Put(name string, pid int, size types.Resources) error
	// Remove kills the processes in a cgroup and removes it.
	Remove(ctx context.Context, name string) error
}

// networks provides the VMs' networks.
type networks interface {
	Acquire(ctx context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error)
	Adopt(ctx context.Context, a guestnet.Attachment, p guestnet.Policy) error
	SetPolicy(ctx context.Context, id types.SandboxID, p guestnet.Policy) error
	Release(ctx context.Context, id types.SandboxID) error
}

// capacity is the node capacity that sandboxes and VMs share.
type capacity interface {
	// Allocate allocates resources if they are available. Errors: ErrExhausted.
	Allocate(ctx context.Context, what string, size types.Resources) error
	// Adjust accounts for resources that are already in use, or frees some.
	Adjust(ctx context.Context, by types.Resources) error
}

// diskOwner admits the writes to the node's disk.
type diskOwner interface {
	// WithClaim returns a context whose writes are admitted for a project, until release is called.
	WithClaim(ctx context.Context, p types.Project) (inner context.Context, release func())
}

// Config holds the settings and dependencies of the VM manager. Resolvers and the memory fields are optional.
type Config struct {
	// Dir stores all VM files, including their disks.
	Dir       string
	Node      types.NodeID
	Cgroups   groups
	Networks  networks
	Capacity  capacity
	Disk      diskOwner
	Resolvers func() []netip.Addr
	// MemoryBytes is the physical memory for guests, and MemoryOvercommit the setting overcommit-vm-memory.
	MemoryBytes      int64
	MemoryOvercommit float64
	// MayEmulate returns an error if no VM may start without KVM. It may be nil.
	MayEmulate func() error
	// Agent returns the guest agent's binary.
	Agent  func() ([]byte, error)
	Logger *slog.Logger
}

const (
	rootDir   = "root"
	imagesDir = "images"
	// goneMark prefixes the names of directories that are being deleted.
	goneMark = ".gone-"
)

// Manager manages the VMs of a node. It is safe for concurrent use.
type Manager struct {
	cfg    Config
	log    *slog.Logger
	tools  *Tools
	agent  *agentDisk
	memory *memoryBudget
	// toolsErr is why the node has no usable QEMU.
	toolsErr error
	// recovered is closed once Recover has finished.
	recovered chan struct{}
	// ctx is the context of the background goroutines, which work tracks.
	ctx  context.Context //nolint:containedctx // for goroutines that outlive the command that started them
	stop context.CancelFunc
	work sync.WaitGroup

	mu        sync.Mutex
	instances map[types.VMID]*instance
	revision  int64
	changed   chan struct{}
	closed    bool
	// interrupted means that no VM may start, because the host is about to shut down or disappear.
	interrupted bool
}

// New locates QEMU. It also succeeds on a host without QEMU, and the manager then rejects VMs with the reason. Close stops the manager and
// leaves the VMs running.
func New(ctx context.Context, cfg Config) (*Manager, error) {
	for _, dir := range []string{cfg.Dir, filepath.Join(cfg.Dir, rootDir), filepath.Join(cfg.Dir, imagesDir)} {
		if err := os.MkdirAll(dir, dirMode); err != nil {
			return nil, fmt.Errorf("create the VM directory: %w", err)
		}
	}
	ms := &Manager{cfg: cfg, memory: newMemoryBudget(&cfg), log: cfg.Logger, instances: make(map[types.VMID]*instance), changed: make(chan struct{}), recovered: make(chan struct{}), revision: time.Now().UnixNano()}
	ms.agent = newAgentDisk(cfg.Dir, cfg.Agent)
	ms.ctx, ms.stop = context.WithCancel(context.WithoutCancel(ctx))
	if ms.tools, ms.toolsErr = ms.findTools(ctx); ms.toolsErr != nil {
		ms.log.InfoContext(ctx, "this node cannot run VMs", slog.Any("err", ms.toolsErr))
	}
	return ms, nil
}

// Tools returns the QEMU installation, or why there is none. Errors: ErrUnsupported.
func (ms *Manager) Tools() (Tools, error) {
	if ms.toolsErr != nil {
		return Tools{}, ms.toolsErr
	}
	return *ms.tools, nil
}

// Recover loads the VMs of an earlier process and cleans up its unfinished operations. Call it once, before any other method and before
// unused networks are swept.
func (ms *Manager) Recover(ctx context.Context) error {
	entries, err := os.ReadDir(ms.cfg.Dir)
	if err != nil {
		return fmt.Errorf("recover VMs: %w", err)
	}
	var all errgroup.Group
	for _, e := range entries {
		dir := filepath.Join(ms.cfg.Dir, e.Name())
		switch {
		case strings.HasPrefix(e.Name(), "."):
			if err := os.RemoveAll(dir); err != nil {
				return fmt.Errorf("recover VMs: %w", err)
			}
		case types.VMID(e.Name()).Valid():
			all.Go(func() error { return ms.recoverOne(ctx, dir) })
		}
	}
	if err := all.Wait(); err != nil {
		return err
	}
	close(ms.recovered)
	ms.Continue()
	return nil
}

// Await waits for Recover to finish, before which the list of VMs is incomplete. Errors: ErrUnavailable.
func (ms *Manager) Await(ctx context.Context) error {
	select {
	case <-ms.recovered:
		return nil
	case <-ctx.Done():
		return errdefs.Unavailablef("node %s has just started and is recovering its VMs: try again in a moment", ms.cfg.Node)
	}
}

func (ms *Manager) recoverOne(ctx context.Context, dir string) error {
	rec, err := readRecord(dir)
	if err != nil { // it may contain a user's disk, so leave it for the administrator
		ms.log.ErrorContext(ctx, "VM directory has no readable record, skipping it", slog.String("dir", dir), slog.Any("err", err))
		return nil
	}
	m := ms.newInstance(rec)
	ms.mu.Lock()
	ms.instances[rec.ID] = m
	ms.mu.Unlock()
	return m.recover(ctx)
}

// Close detaches from all VMs and leaves them running for the next process.
func (ms *Manager) Close() {
	ms.mu.Lock()
	ms.closed = true
	all := ms.all()
	ms.mu.Unlock()
	ms.stop()
	for _, m := range all {
		m.detach()
	}
	ms.work.Wait()
}

// Purge kills all VMs and removes their cgroups. It does not delete their files.
func (ms *Manager) Purge(ctx context.Context) error {
	entries, err := os.ReadDir(ms.cfg.Dir)
	if err != nil {
		return fmt.Errorf("stop VMs: %w", err)
	}
	var errs []error
	for _, e := range entries {
		if types.VMID(e.Name()).Valid() {
			errs = append(errs, ms.cfg.Cgroups.Remove(ctx, e.Name()))
		}
	}
	return errors.Join(errs...)
}

// all returns all VMs. The caller holds mu.
func (ms *Manager) all() []*instance {
	out := make([]*instance, 0, len(ms.instances))
	for _, m := range ms.instances {
		out = append(out, m)
	}
	return out
}

// background runs work that outlives a command, unless Close was called.
func (ms *Manager) background(do func(ctx context.Context)) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if !ms.closed {
		ms.work.Go(func() { do(ms.ctx) })
	}
}

// notify increments the revision and wakes followers.
func (ms *Manager) notify() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.revision++
	close(ms.changed)
	ms.changed = make(chan struct{})
}

// Info is a VM's definition and current state.
type Info struct {
	types.VM
	Status      types.VMStatus
	MachineType string
	Readiness   types.VMReadiness
	Snapshots   []types.VMSnapshot
	// Moving means that the VM is waiting for the server to decide which node owns it.
	Moving bool
	// CPURecorded means that a move sends the guest's CPU features to the target node.
	CPURecorded bool
	// AgentToken is the guest agent's token. It is empty while the VM is stopped.
	AgentToken string
	// Addresses are the guest's known IP addresses.
	Addresses []netip.Addr
}

// List returns all VMs, ordered by ID, and a revision that changes whenever they do.
func (ms *Manager) List() (machines []Info, revision int64) {
	ms.mu.Lock()
	all, revision := ms.all(), ms.revision
	ms.mu.Unlock()
	machines = make([]Info, 0, len(all))
	for _, m := range all {
		machines = append(machines, m.info())
	}
	slices.SortFunc(machines, func(a, b Info) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return machines, revision
}

// Follow waits until the revision differs from the given one, or ctx is done.
func (ms *Manager) Follow(ctx context.Context, revision int64) {
	ms.mu.Lock()
	now, changed := ms.revision, ms.changed
	ms.mu.Unlock()
	if now != revision {
		return
	}
	select {
	case <-changed:
	case <-ctx.Done():
	case <-ms.ctx.Done():
	}
}

func (ms *Manager) find(id types.VMID) (*instance, error) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if m := ms.instances[id]; m != nil {
		return m, nil
	}
	return nil, errdefs.NotFoundf("VM %.40q is not on node %s", id, ms.cfg.Node)
}

// Node returns the ID of the node.
func (ms *Manager) Node() types.NodeID { return ms.cfg.Node }
