package guest

import (
	"fmt"
	"maps"
	"time"

	"connectrpc.com/connect"
)

// gap is where a client's output stopped when its connection broke. The SDKs cannot tell that offset when they connect again.
type gap struct {
	offset int64
	// reported means that a stopping proxy has given the offset. Otherwise it is the last one that was acknowledged.
	reported bool
}

// noteGap requires hub.mu.
func (s *subscriber) noteGap(g gap) {
	if s.hub.gaps == nil {
		s.hub.gaps = map[*subscriber]gap{}
	}
	s.hub.gaps[s] = g
}

// cutOff records that a stopping proxy has passed the output up to offset on.
func (s *subscriber) cutOff(offset int64) {
	s.update(func() {
		s.broken = s.next <= s.hub.log.end
		s.noteGap(gap{offset: max(s.acked, min(offset, s.next)), reported: true})
	})
}

// giveUp records that the stream was ended on purpose: by its client, or by a pause.
func (s *subscriber) giveUp() {
	s.update(func() {
		if !s.hub.gaps[s].reported {
			delete(s.hub.gaps, s)
		}
	})
}

// takeGap returns the offset for a client that names none: the earliest at which a stream broke, or else fromNow. Each gap serves one client.
func (h *hub) takeGap() (int64, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for deadline := time.Now().Add(releaseDelay); h.expectsReport() && time.Now().Before(deadline); h.mu.Lock() {
		changed := h.watch()
		h.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(time.Until(deadline)):
		}
	}
	maps.DeleteFunc(h.gaps, func(_ *subscriber, g gap) bool { return g.offset > h.log.end }) // they got the exit
	offset := int64(fromNow)
	var latest *subscriber // the clients cannot be told apart, so the earliest offset must remain for the next one
	for s, g := range h.gaps {
		if offset = min(offset, g.offset); latest == nil || g.offset > h.gaps[latest].offset {
			latest = s
		}
	}
	delete(h.gaps, latest)
	if offset < h.log.start {
		return 0, h.dropped(offset)
	}
	return offset, nil
}

// expectsReport reports whether a connection has just ended, so that its proxy may still say why. The caller holds mu.
func (h *hub) expectsReport() bool {
	for s, g := range h.gaps {
		if !g.reported && time.Since(s.left) < releaseDelay {
			return true
		}
	}
	return false
}

// dropped returns the error for a client whose offset is no longer retained. The caller holds mu.
func (h *hub) dropped(offset int64) error {
	return connect.NewError(connect.CodeDataLoss, fmt.Errorf(
		"%d bytes of the output of process %d were dropped while this client was disconnected: connect to the process again", h.log.start-offset, h.pid))
}
