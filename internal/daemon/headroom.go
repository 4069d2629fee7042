package daemon

import (
	"time"

	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

// A guest can allocate its whole disk in one call, which is faster than any growth. A storage image therefore keeps as much free as the
// disks of all running sandboxes together: their demand.

// headroomRetention is how long the image retains a headroom that the sandboxes no longer need.
const headroomRetention = time.Minute

// headroomFor returns twice a demand that exceeds the minimum, so that few starts wait for a growth.
func headroomFor(demand int64) int64 {
	if demand <= loopfs.MinHeadroom {
		return 0
	}
	return 2 * min(demand, loopfs.MaxHeadroom/2)
}

// provide returns when the storage image has the headroom for a demand, as far as the host's disk allows.
func (m *diskMonitor) provide(demand int64) {
	covered := func() bool { return min(demand, loopfs.MaxHeadroom) <= max(loopfs.MinHeadroom, m.headroom.Load()) }
	if covered() {
		return
	}
	m.growing.Lock()
	defer m.growing.Unlock()
	if covered() {
		return
	}
	m.growLocked(0, headroomFor(demand))
	m.headroom.Store(headroomFor(demand)) // only now, so that concurrent starts wait too
	m.neededAt = time.Now()
}

// relax lowers the headroom after the demand has been low for headroomRetention.
func (m *diskMonitor) relax(demand int64, now time.Time) {
	m.growing.Lock()
	defer m.growing.Unlock()
	switch {
	case demand > m.headroom.Load()/4:
		m.neededAt = now
	case now.Sub(m.neededAt) >= headroomRetention:
		m.headroom.Store(headroomFor(demand))
	}
}
