package tuning

import (
	"reflect"
	"time"
	_ "unsafe" // for go:linkname

	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sync"
)

const (
	// sampleAfter is the least time between the two samples. Each is exact to about 100 ns, so that the clocks are some 0.1 ms off when gVisor's next
	// sample corrects them, without a jump.
	sampleAfter = time.Millisecond
	// updaterIdle is the first of the states of gVisor's timekeeper in which it takes samples.
	updaterIdle = 2
)

//go:linkname sample gvisor.dev/gvisor/pkg/sentry/kernel.(*Timekeeper).update
func sample(t *kernel.Timekeeper, parked bool)

// CalibrateSoon lets a guest read its clocks without system calls from its start on. That takes two samples of the machine's clocks, and gVisor waits
// a second for the second one: until then, two of five system calls of the agent would ask for the time.
func CalibrateSoon(t *kernel.Timekeeper) {
	mu, state := field[sync.Mutex](t, "updateMu"), field[atomicbitops.Int32](t, "updaterState")
	time.AfterFunc(sampleAfter, func() {
		mu.Lock()
		defer mu.Unlock()
		if state.Load() >= updaterIdle {
			sample(t, false)
		}
	})
}

// field returns a field that the timekeeper does not export. It panics where there is none of this name and type.
func field[T any](t *kernel.Timekeeper, name string) *T {
	f := reflect.ValueOf(t).Elem().FieldByName(name)
	return reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Interface().(*T) //nolint:errcheck // see above
}
