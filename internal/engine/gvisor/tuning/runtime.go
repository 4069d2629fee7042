package tuning

import (
	"runtime/debug"
	"time"
	_ "unsafe" // for go:linkname

	"gvisor.dev/gvisor/pkg/gomaxprocs"
)

// A sentry's heap grows from nothing to its size within its first 50 milliseconds. Go would collect it several times on the
// way, which takes a fifth of the processor time of a start, so the first collection waits for a heap of 32 MiB or a second.
const (
	startGCPercent = 800 // of 4 MiB
	usualGCPercent = 100 // a sentry has no environment that could say otherwise
	startGCWait    = time.Second
)

// Collector puts off the collection of garbage while a sentry starts. The zero value is ready.
type Collector struct{ due *time.Timer }

// PutOff has garbage collected a second after the last call, and as usual from then on.
func (c *Collector) PutOff() {
	if c.due != nil {
		c.due.Stop()
	}
	debug.SetGCPercent(startGCPercent)
	c.due = time.AfterFunc(startGCWait, func() {
		debug.SetGCPercent(usualGCPercent)
		debug.FreeOSMemory() // a guest that does nothing would keep the garbage for minutes
	})
}

// baseProcessors is what gVisor adds to when it changes GOMAXPROCS; while it is 0, gVisor changes nothing.
//
//go:linkname baseProcessors gvisor.dev/gvisor/pkg/gomaxprocs.base
var baseProcessors int //nolint:gochecknoglobals // gVisor's own variable

// HoldProcessors keeps GOMAXPROCS as it is until release is called. To read a checkpoint's pages gVisor raises it by 128, which takes longer than to read
// a few megabytes and leaves threads behind. Pages that come from a pipe need those processors: a reader holds one while it waits.
//
// Preconditions: no pages are being read or written.
func HoldProcessors() (release func()) {
	base := baseProcessors
	baseProcessors = 0
	return func() { gomaxprocs.SetBase(base) }
}
