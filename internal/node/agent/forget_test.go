package agent

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

// TestForgetWaitsForTheReportOfAKill delays the report of a local kill, as a partition does.
func TestForgetWaitsForTheReportOfAKill(t *testing.T) {
	bubble(t, func(m *testHost) {
		var partitioned atomic.Bool
		m.server.before = func(*nodev1.ReportRequest) error {
			if partitioned.Load() {
				return errdefs.ErrUnavailable
			}
			return nil
		}
		n := m.boot()
		id := n.create()
		partitioned.Store(true)
		m.check(n.kill(id))
		if err := n.forget(id, 100); !errors.Is(err, errdefs.ErrUnavailable) {
			m.t.Errorf("before the report: %v, want ErrUnavailable", err)
		}
		partitioned.Store(false)
		advanceClock(20 * time.Second)
		m.check(n.forget(id, 100))
	})
}
