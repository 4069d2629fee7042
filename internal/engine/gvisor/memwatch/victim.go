package memwatch

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/pipe"
	"gvisor.dev/gvisor/pkg/sentry/mm"
	"gvisor.dev/gvisor/pkg/sentry/socket"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// Estimates of what the objects of a process cost the sentry, in bytes. A socket counts with a full buffer.
const (
	threadCost     = 64 << 10
	socketCost     = 208 << 10
	descriptorCost = 1 << 10
	mappingCost    = 1 << 10
)

// victim is the process to kill.
type victim struct {
	group *kernel.ThreadGroup
	pid   kernel.ThreadID
	name  string
	// bytes and objects are the results of footprint.
	bytes, objects int64
}

// largest returns the process with the highest memory use, adjusted by oom_score_adj. It skips PID 1 and the agent, and returns one with an
// adjustment of -1000 only if no other is left. With inSentry, the objects that a process has in the sentry count too.
func largest(k *kernel.Kernel, limit int64, inSentry bool) victim {
	const exempt, full = -1000, 1000
	var worst victim
	ctx, most, seen := k.SupervisorContext(), int64(0), map[*kernel.ThreadGroup]struct{}{k.GlobalInit(): {}, compat.Agent(k): {}}
	for _, t := range k.TaskSet().Root.Tasks() {
		tg := t.ThreadGroup()
		if _, known := seen[tg]; known || !isAlive(t) {
			continue
		}
		seen[tg] = struct{}{}
		bytes, objects := footprint(ctx, t, inSentry)
		adjust := int64(t.OOMScoreAdj())
		score := max(0, bytes+objects+adjust*limit/full)
		if adjust == exempt {
			score = bytes + objects - maxGrowth
		}
		if worst.group == nil || score > most {
			most, worst = score, victim{group: tg, pid: k.TaskSet().Root.IDOfThreadGroup(tg), name: t.Name(), bytes: bytes, objects: objects}
		}
	}
	return worst
}

// footprint returns how much of the guest's memory a task's process uses, and with inSentry an estimate for its objects in the sentry.
func footprint(ctx context.Context, t *kernel.Task, inSentry bool) (bytes, objects int64) {
	var memory *mm.MemoryManager
	var table *kernel.FDTable
	t.WithMuLocked(func(t *kernel.Task) {
		if m, fds := t.MemoryManager(), t.FDTable(); m != nil && fds != nil && m.IncUsers() {
			memory, table = m, fds
			table.IncRef()
		}
	})
	if memory == nil {
		return 0, 0 // it is exiting
	}
	defer memory.DecUsers(ctx)
	defer table.DecRef(ctx)
	for _, fd := range table.GetFDs(ctx) {
		if file, _ := table.Get(fd); file != nil {
			bytes, objects = bytes+memfdBytes(ctx, t.Kernel(), file), objects+fileCost(file)
			file.DecRef(ctx)
		}
	}
	bytes = max(bytes, int64(memory.ResidentSetSize())) //nolint:gosec // no host has 2^63 bytes; a mapped memfd counts in both
	if !inSentry {
		return bytes, 0
	}
	memory.ReadMapsDataInto(ctx, func(hostarch.Addr, hostarch.Addr, hostarch.AccessType, string, uint64, uint32, uint32, uint64, string) {
		objects += mappingCost
	})
	return bytes, objects + int64(t.ThreadGroup().Count())*threadCost
}

// memfdBytes returns the memory of a memfd, and 0 for any other file.
func memfdBytes(ctx context.Context, k *kernel.Kernel, file *vfs.FileDescription) int64 {
	if file.Mount() != k.ShmMount() {
		return 0
	}
	stat, _ := file.Stat(ctx, vfs.StatOptions{Mask: linux.STATX_BLOCKS}) // empty on error
	return int64(stat.Blocks) * unix.S_BLKSIZE                           //nolint:gosec // no host has 2^63 bytes
}

func fileCost(file *vfs.FileDescription) int64 {
	switch impl := file.Impl().(type) {
	case *pipe.VFSPipeFD:
		return impl.PipeSize()
	case socket.Socket:
		return socketCost
	}
	return descriptorCost
}
