package guest

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

const (
	// maxProcs is the agent's GOMAXPROCS. The sandbox's CPUs are for its users, and waking a second thread takes longer than most requests.
	maxProcs = 1
	// gcPercent trades CPU time, of which the agent needs little, for the memory of every idle sandbox.
	gcPercent = 40
	// minGrowth is the least that the heap may grow between collections. The runtime itself keeps 1 MiB of it in reserve.
	minGrowth = 2 << 20
	// memoryGoal is the highest soft memory limit.
	memoryGoal = 96 << 20
)

// TuneRuntime tunes the Go runtime for a mostly idle process, of which a host runs hundreds.
func TuneRuntime() {
	runtime.GOMAXPROCS(maxProcs)
	debug.SetGCPercent(-1)
	pace(struct{}{})
}

// pace sets the memory limit at which the next collection starts, and runs again after that collection.
//
// It replaces GOGC, with which the runtime also collects every two minutes. That collection would be overdue in most restored sandboxes.
// It would delay their first request, and make each clone copy the agent's heap.
func pace(struct{}) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)
	live, overhead := samples[0].Value.Uint64(), samples[1].Value.Uint64()
	for _, heap := range samples[2:] {
		overhead -= heap.Value.Uint64()
	}
	debug.SetMemoryLimit(int64(min(overhead+live+live*gcPercent/100+minGrowth, memoryGoal)))
	runtime.AddCleanup(new(*byte), pace, struct{}{})
}
