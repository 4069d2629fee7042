package tuning

import (
	"runtime/debug"
	"time"
)

// A sentry's heap reaches its working size within 50 ms. The collections during that growth would take a fifth of a start's CPU time. The
// first collection is therefore delayed until the heap has 32 MiB or a second has passed.
const (
	startGCPercent = 800 // of 4 MiB
	usualGCPercent = 100 // a sentry has no GOGC in its environment
	startGCWait    = time.Second
)

// Collector delays garbage collection while a sentry starts. The zero value is ready to use.
type Collector struct{ due *time.Timer }

// PutOff delays garbage collection until a second after the last call.
func (c *Collector) PutOff() {
	if c.due != nil {
		c.due.Stop()
	}
	debug.SetGCPercent(startGCPercent)
	c.due = time.AfterFunc(startGCWait, func() {
		debug.SetGCPercent(usualGCPercent)
		debug.FreeOSMemory() // an idle guest would retain the garbage for minutes
	})
}
