package agent

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
)

// TestCrashIsNotTransient crashes the engine during a start and just after it.
func TestCrashIsNotTransient(t *testing.T) {
	const reason = "the sentry failed: panic: bug"
	for _, start := range []func(engine.Spec) (*engine.Exit, error){
		func(engine.Spec) (*engine.Exit, error) { return nil, errdefs.Crashed(reason) },
		func(engine.Spec) (*engine.Exit, error) {
			return &engine.Exit{Code: -1, Crashed: true, Reason: reason}, nil
		},
	} {
		bubble(t, func(m *testHost) {
			n := m.boot()
			id := n.create()
			m.check(n.pauseIt(id, kindMemory))
			m.host.OnStart(start)
			_, resumeErr := n.resumeIt(id)
			for _, err := range []error{resumeErr, n.tryCreate()} {
				if !errors.Is(err, errdefs.ErrCrashed) || errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), reason) {
					m.t.Errorf("got %v, want the crash", err)
				}
			}
			synctest.Wait()
			if got := m.server.types(id); got != "created started paused crashed" || !strings.Contains(m.server.message(id), reason) || n.state(id) != "paused" {
				m.t.Errorf("it is %s, with the events %q and the message %q", n.state(id), got, m.server.message(id))
			}
			n.verify()
		})
	}
}
