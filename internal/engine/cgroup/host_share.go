package cgroup

import (
	"path/filepath"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/engine/cpusched"
)

// ParentPrefix starts the name of each node's parent cgroup.
const ParentPrefix = "cloister-"

// maxHostFactor limits how far the parent's weight is raised.
const maxHostFactor = 32

// hostShare is the state of the parent's weight. Beside busy programs, it grows until the guests get a third of the CPU time. It shrinks
// while they get more than half, so that the daemon and the host's services stay responsive.
type hostShare struct {
	factor float64
	// floor is the default weight, or the one that an administrator has written. written is the current weight.
	floor, written int64
	// guests and all are the last readings of CPU time.
	guests, all time.Duration
}

// adjust updates the factor for the CPU time that the guests and all other processes have used in a cpusched.CheckInterval.
func (h *hostShare) adjust(guests, others time.Duration) {
	switch {
	case guests > others:
		h.factor *= float64(others) / float64(guests)
	case others < cpusched.CheckInterval/2: // they leave every CPU half idle
		h.factor /= 2
	case 2*guests < others:
		h.factor *= 2
	}
	h.factor = min(max(h.factor, 1), maxHostFactor)
}

// shareHost adjusts the parent's weight.
func (c *Manager) shareHost(h *hostShare) {
	parent := c.File("", "cpuacct", "")
	guests, all := c.cpuTimeIn(parent), c.cpuTimeIn(filepath.Dir(parent))
	nodes, _ := filepath.Glob(filepath.Join(filepath.Dir(parent), ParentPrefix+"*")) // the pattern is well-formed
	for _, dir := range nodes {
		if dir != parent { // several nodes on one host must not outbid each other
			guests += c.cpuTimeIn(dir)
		}
	}
	if used := guests - h.guests; h.all > 0 && used >= 0 {
		h.adjust(used, max(0, all-h.all-used))
	}
	h.guests, h.all = guests, all
	expected := c.weight(h.written)
	if now, err := readNumber(c.File("", "cpu", expected.file)); err == nil && strconv.FormatInt(now, 10) != expected.value {
		unit, _ := strconv.ParseInt(c.weight(defaultWeight).value, 10, 64) // it is a number
		h.floor, h.written = now*defaultWeight/unit, 0
	}
	if want := max(h.floor, int64(h.factor*float64(min(h.floor, defaultWeight)))); want != h.written {
		c.setWeight("", want)
		h.written = want
	}
}
