package report

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

const (
	mib = 1 << 20
	// minSample is the number of sandboxes of one size from which the report suggests a smaller one.
	minSample = 20
	// A suggested memory size is headroom times the highest peak, rounded up to memoryStep.
	headroom   = 1.5
	memoryStep = 128 * mib
	// maxNamed limits the sizes and the destinations that the advice names.
	maxNamed = 5
	// longWait is the median wait of the creates, in seconds, from which more workers only wait.
	longWait = 5
)

// Advice is a change that the records support. Topic is memory, disk, workers, cpu, egress or timeout.
type Advice struct{ Topic, Message string }

func (b *Builder) advise(topic, format string, args ...any) {
	b.report.Advice = append(b.report.Advice, Advice{topic, fmt.Sprintf(format, args...)})
}

func sandboxes(n int) string { return sandboxrecord.Count(int64(n), "sandbox", "sandboxes") }

func (b *Builder) addAdvice() {
	b.adviseMemory()
	b.adviseWorkers()
	kinds := b.report.Kinds
	if n := kinds[sandboxrecord.KindDiskFull]; n > 0 {
		b.advise("disk", "%s filled the disk. Give them a larger one.", sandboxes(n))
	}
	if n := kinds[sandboxrecord.KindThrottled]; n > 0 {
		b.advise("cpu", "%s had a command time out at their own CPU limit. Give them more CPUs.", sandboxes(n))
	}
	if n := kinds[sandboxrecord.KindDenied]; n > 0 {
		b.advise("egress", "%s could not reach a destination, most often %s. If the task needs it, allow it. "+
			"Outbound rules cannot allow a private address or the host: use `cloister project set-services`.", sandboxes(n), strings.Join(mostFrequent(b.denied), ", "))
	}
	if n := kinds[sandboxrecord.KindExpired]; n > 0 {
		b.advise("timeout", "%s expired during a command. Raise the sandbox timeout.", sandboxes(n))
	}
}

func byFrequency[K cmp.Ordered](counts map[K]int) []K {
	return slices.SortedFunc(maps.Keys(counts), func(x, y K) int { return cmp.Or(cmp.Compare(counts[y], counts[x]), cmp.Compare(x, y)) })
}

func mostFrequent[K cmp.Ordered](counts map[K]int) []K {
	return byFrequency(counts)[:min(len(counts), maxNamed)]
}

func (b *Builder) adviseMemory() {
	for _, limit := range mostFrequent(b.outOfMemory) {
		b.advise("memory", "%s ran out of memory at %d MiB. Run them again with more, such as %d MiB.", sandboxes(b.outOfMemory[limit]), limit/mib, 2*limit/mib)
	}
	counts, peaks := map[int64]int{}, map[int64]float64{}
	for i := range b.trials {
		t := &b.trials[i]
		counts[t.limit], peaks[t.limit] = counts[t.limit]+1, max(peaks[t.limit], float64(t.atMost))
	}
	for _, limit := range mostFrequent(counts) {
		enough := int64(math.Ceil(peaks[limit]*headroom/memoryStep)) * memoryStep
		if counts[limit] >= minSample && b.outOfMemory[limit] == 0 && enough > 0 && enough <= limit/2 {
			b.advise("memory", "The %s with %d MiB used at most %d MiB, including the page cache. With %d MiB, more of them fit on a node.",
				sandboxes(counts[limit]), limit/mib, int64(peaks[limit])/mib, enough/mib)
		}
	}
}

// adviseWorkers applies Little's law: without their waits for a CPU, proportionally fewer sandboxes at a time finish as many per second.
func (b *Builder) adviseWorkers() {
	rep := &b.report
	if len(rep.Distributions) == 0 {
		return
	}
	share := min(1, rep.Distributions[waited].Sum/rep.Distributions[duration].Sum)
	enough := max(1, int(math.Ceil(float64(rep.Peak)*(1-share))))
	switch starved, wait := rep.Kinds[sandboxrecord.KindStarved], rep.Distributions[createWait].P50; {
	case starved > 0 && 4*enough <= 3*rep.Peak:
		b.advise("workers", "Up to %d sandboxes ran at once, and waited for a CPU for %.0f%% of their time. About %d workers finish the job as fast, with less waiting.",
			rep.Peak, 100*share, enough)
	case starved > 0:
		b.advise("workers", "%s waited for a CPU behind other sandboxes. Run them again when their nodes are less busy.", sandboxes(starved))
	case wait >= longWait:
		b.advise("workers", "Half of the creates took %.0f s or longer, and up to %d sandboxes ran at once. If they waited for room, more than %d workers gain nothing.",
			wait, rep.Peak, rep.Peak)
	}
}
