package journal

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Measured is what a node has measured of a sandbox since its last change, and the readings that this and the earlier changes include.
type Measured struct {
	Pending activity.Activity `json:"pending,omitzero"`
	// Guest identifies the guest that CPU and Counters belong to.
	Guest    uint64          `json:"guest,omitempty"`
	CPU      time.Duration   `json:"cpu,omitempty"`
	Counters engine.Counters `json:"counters,omitzero"`
	// EgressAt is the time of the last entry of the egress log.
	EgressAt time.Time `json:"egress_at,omitzero"`
}

// after links a change to the previous one of its sandbox.
func (c Change) after(last Mark) Change {
	if c.Activity != nil {
		linked := *c.Activity
		linked.Previous, c.Activity = last.Sequence, &linked
	}
	return c
}
