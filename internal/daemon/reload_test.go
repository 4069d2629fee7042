package daemon

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// Invalid or unreadable settings leave the policy unchanged.
func TestReloadSettings(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var next *config.Config
	var broken error
	d := &daemon{
		log: slog.New(slog.DiscardHandler), server: &serverRole{Server: c.Server},
		reload: func() (*config.Config, error) { return next, broken },
	}
	d.leading.Store(d.server)
	strategy := func() scheduler.Strategy {
		d.reloadSettings(t.Context())
		p, _ := c.Nodes.SchedulerPolicy()
		return p.Strategy
	}
	next = config.Default()
	next.SchedulerStrategy = "binpack"
	if got := strategy(); got != scheduler.Binpack {
		t.Errorf("reloaded to %s", got)
	}
	next.SchedulerStrategy = "fast"
	if got := strategy(); got != scheduler.Binpack {
		t.Errorf("strategy after reloading an invalid policy: %s; want it unchanged", got)
	}
	next, broken = nil, errors.New("line 1: unknown setting")
	if got := strategy(); got != scheduler.Binpack {
		t.Errorf("strategy after reloading an unreadable file: %s; want it unchanged", got)
	}
}
