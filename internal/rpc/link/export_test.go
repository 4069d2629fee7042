package link

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Age makes a hub behave as if it had started earlier by d.
func Age(h *Hub, d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.started = h.started.Add(-d)
}

// Ready reports whether both connections of a link are established.
func Ready(l *Link) bool { return bothConnected(l.present()) }

// HubReady reports whether both connections of a member's link are established.
func HubReady(h *Hub, m types.Member) bool {
	h.mu.Lock()
	p := h.peers[m]
	h.mu.Unlock()
	return p != nil && bothConnected(&p.pair)
}

func bothConnected(p *pair) bool {
	control, _ := p.get(RPC)
	bulk, _ := p.get(Guest)
	return control != nil && bulk != nil
}

// CutBulk closes the bulk connection of a member's link.
func CutBulk(h *Hub, m types.Member) {
	h.mu.Lock()
	p := h.peers[m]
	h.mu.Unlock()
	if bulk, _ := p.get(Guest); bulk != nil {
		bulk.close()
	}
}

// AckTimeout is how long a host may leave data unacknowledged.
const AckTimeout = ackTimeout

// TolerateStalls configures a connection as for a direct stream.
var TolerateStalls = tolerateStalls
