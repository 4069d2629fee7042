package vmm

import (
	"cmp"
	"context"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// memoryBudget limits the memory of a node's running VMs.
type memoryBudget struct {
	// limit is in bytes. 0 means none.
	limit int64

	mu   sync.Mutex
	used map[types.VMID]int64
}

// newMemoryBudget applies the default overcommit ratio.
func newMemoryBudget(cfg *Config) *memoryBudget {
	return &memoryBudget{limit: int64(float64(cfg.MemoryBytes) * cmp.Or(cfg.MemoryOvercommit, 1)), used: make(map[types.VMID]int64)}
}

// allocate reserves a VM's memory. Errors: ErrExhausted.
func (b *memoryBudget) allocate(vm *types.VM) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.used, vm.ID)
	free := b.limit
	for _, size := range b.used {
		free -= size
	}
	if b.limit > 0 && vm.MemoryBytes > free {
		return errdefs.Exhaustedf("VM %s needs %s of memory, but its node has %s of %s free for VMs: stop another VM, or raise overcommit-vm-memory",
			vm.Name, types.FormatBytes(vm.MemoryBytes), types.FormatBytes(max(0, free)), types.FormatBytes(b.limit))
	}
	b.used[vm.ID] = vm.MemoryBytes
	return nil
}

// set records the memory that a VM already uses. 0 releases it.
func (b *memoryBudget) set(id types.VMID, size int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.used[id] = size; size == 0 {
		delete(b.used, id)
	}
}

// MemoryLimit returns the limit for the memory of all running VMs in bytes, or 0 if there is none.
func (ms *Manager) MemoryLimit() int64 { return ms.memory.limit }

// claimRunning reserves the CPUs and the memory of a VM that is about to start.
func (ms *Manager) claimRunning(ctx context.Context, vm *types.VM) error {
	if err := ms.memory.allocate(vm); err != nil {
		return err
	}
	err := ms.cfg.Capacity.Allocate(ctx, "VM "+vm.Name, running(vm))
	if err != nil {
		ms.memory.set(vm.ID, 0)
	}
	return err
}
