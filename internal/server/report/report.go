// Package report summarizes the records of a job's sandboxes: which were disturbed, how their measurements are distributed, and what to change.
//
// It does no I/O. docs/reference/records.md states its rules.
package report

import (
	"cmp"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

const (
	// maxListed limits the listed records of each kind, so that a common disturbance does not hide a rare one.
	maxListed = 250
	// maxPoints and maxSteps limit the data of the plots.
	maxPoints = 1000
	maxSteps  = 60
)

// Report is the summary of a set of records.
type Report struct {
	// Active counts the sandboxes that have not ended. Distributions, Points and Advice omit them, and the incomplete ones.
	Total, Active, Incomplete, DisturbedCount int
	// Kinds counts the sandboxes by the kinds of their disturbances, and Ends by how they ended.
	Kinds, Ends map[string]int
	// From and To are the first start and the last end. Peak is the most sandboxes that existed at once.
	From, To time.Time
	Peak     int
	Commands activity.CommandCounts
	// Disturbed starts with the rarest kind.
	Disturbed []sandboxrecord.Record

	Distributions []Distribution
	Advice        []Advice
	// Step is the length of each of the Steps, which start at From.
	Step   time.Duration
	Steps  []Step
	Points []Point
}

// Distribution describes one measurement. Its name ends in the unit.
type Distribution struct {
	Name                    string
	P50, P90, P99, Max, Sum float64
}

// Step counts the sandboxes that started in an interval, the disturbed ones among them, and the most that existed at once.
type Step struct{ Started, Disturbed, Peak int }

// Point is one sandbox in the plot of memory.
type Point struct {
	ID          types.SandboxID
	StartedAt   time.Time
	Peak, Limit int64
	Disturbed   bool
}

// trial is what a Builder retains of a record. Times are nanoseconds since 1970.
type trial struct {
	id                  types.SandboxID
	start, end          int64
	measured, disturbed bool
	// limit is that of its memory, and atMost is the most that it may have used.
	limit, atMost int64
	values        [measurements]float64
}

// The indexes of trial.values.
const (
	duration = iota
	createWait
	cpu
	waited
	throttled
	peakMemory
	peakDisk
	measurements
)

// Builder collects records for a Report.
type Builder struct {
	now    time.Time
	report Report
	trials []trial
	// listed has the disturbed records by their first kind.
	listed map[string][]sandboxrecord.Record
	// outOfMemory counts those disturbed sandboxes by their limit, and denied by destination.
	outOfMemory map[int64]int
	denied      map[string]int
}

// NewBuilder returns a Builder that measures active sandboxes until now.
func NewBuilder(now time.Time) *Builder {
	return &Builder{
		now: now, report: Report{Kinds: map[string]int{}, Ends: map[string]int{}},
		listed: map[string][]sandboxrecord.Record{}, outOfMemory: map[int64]int{}, denied: map[string]int{},
	}
}

// Add adds a record.
func (b *Builder) Add(r *sandboxrecord.Record) {
	rep, found, lived := &b.report, r.Disturbances(), r.Duration(b.now)
	rep.Total, rep.Commands = rep.Total+1, rep.Commands.Plus(r.Commands.Counts())
	incomplete := r.Incomplete() != ""
	if incomplete {
		rep.Incomplete++
	}
	if r.End == "" {
		rep.Active++
	} else {
		rep.Ends[r.End]++
	}
	for _, d := range found {
		if rep.Kinds[d.Kind]++; d.Kind == sandboxrecord.KindOutOfMemory {
			b.outOfMemory[r.OOMLimit]++
		}
	}
	for _, name := range r.Destinations {
		b.denied[name]++
	}
	if len(found) > 0 {
		if rep.DisturbedCount++; len(b.listed[found[0].Kind]) < maxListed {
			b.listed[found[0].Kind] = append(b.listed[found[0].Kind], *r)
		}
	}
	start := r.StartedAt.UnixNano()
	b.trials = append(b.trials, trial{
		id: r.ID, start: start, end: start + max(1, int64(lived)), measured: r.End != "" && !incomplete, disturbed: len(found) > 0,
		limit: r.Resources.MemoryBytes, atMost: cmp.Or(r.PeakCharged, r.Resources.MemoryBytes),
		values: [measurements]float64{
			duration: lived.Seconds(), createWait: r.CreateWait.Seconds(), cpu: r.CPU.Seconds(), waited: r.Waited.Seconds(), throttled: r.Throttled.Seconds(),
			peakMemory: float64(r.PeakMemory), peakDisk: float64(r.PeakDisk),
		},
	})
}

// Finish returns the report. The Builder is unusable afterwards.
func (b *Builder) Finish() *Report {
	if len(b.trials) == 0 {
		return &b.report
	}
	slices.SortFunc(b.trials, func(x, y trial) int { return cmp.Compare(x.start, y.start) })
	for _, kind := range slices.Backward(byFrequency(b.report.Kinds)) {
		b.report.Disturbed = append(b.report.Disturbed, b.listed[kind]...)
	}
	b.addSteps()
	if b.trials = slices.DeleteFunc(b.trials, func(t trial) bool { return !t.measured }); len(b.trials) > 0 {
		b.addDistributions()
		b.addPoints()
	}
	b.addAdvice()
	return &b.report
}

func (b *Builder) addSteps() {
	rep, ends := &b.report, make([]int64, len(b.trials))
	for i := range b.trials {
		ends[i] = b.trials[i].end
	}
	slices.Sort(ends)
	from, to := b.trials[0].start, ends[len(ends)-1]
	rep.From, rep.To, rep.Step = time.Unix(0, from).UTC(), time.Unix(0, to).UTC(), time.Duration((to-from)/maxSteps).Truncate(time.Second)+time.Second
	rep.Steps = make([]Step, (to-from)/int64(rep.Step)+1)
	started, ended := 0, 0
	existing := func(at int64) int {
		for ended < len(ends) && ends[ended] <= at {
			ended++
		}
		return started - ended
	}
	for i := range rep.Steps {
		s, begin := &rep.Steps[i], from+int64(i)*int64(rep.Step)
		for s.Peak = existing(begin); started < len(b.trials) && b.trials[started].start < begin+int64(rep.Step); {
			t := &b.trials[started]
			if started, s.Started = started+1, s.Started+1; t.disturbed {
				s.Disturbed++
			}
			s.Peak = max(s.Peak, existing(t.start))
		}
		rep.Peak = max(rep.Peak, s.Peak)
	}
}

func (b *Builder) addDistributions() {
	values := make([]float64, len(b.trials))
	rank := func(percent int) float64 { return values[(len(values)*percent+99)/100-1] }
	for m, name := range [measurements]string{
		duration: "duration_seconds", createWait: "create_wait_seconds", cpu: "cpu_seconds", waited: "cpu_waited_seconds", throttled: "cpu_throttled_seconds",
		peakMemory: "peak_memory_bytes", peakDisk: "peak_disk_bytes",
	} {
		sum := 0.0
		for i := range b.trials {
			values[i], sum = b.trials[i].values[m], sum+b.trials[i].values[m]
		}
		slices.Sort(values)
		b.report.Distributions = append(b.report.Distributions, Distribution{name, rank(50), rank(90), rank(99), rank(100), sum})
	}
}

// addPoints divides the sandboxes into runs of equal length, and takes from each the one that came closest to its limit.
func (b *Builder) addPoints() {
	for run := range slices.Chunk(b.trials, (len(b.trials)+maxPoints-1)/maxPoints) {
		t := slices.MaxFunc(run, func(x, y trial) int {
			return cmp.Compare(x.values[peakMemory]*float64(y.limit), y.values[peakMemory]*float64(x.limit))
		})
		b.report.Points = append(b.report.Points, Point{t.id, time.Unix(0, t.start).UTC(), int64(t.values[peakMemory]), t.limit, t.disturbed})
	}
}
