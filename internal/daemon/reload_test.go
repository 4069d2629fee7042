package daemon

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// A connection to the socket can outlive its roles. A reload through it would hand over sockets that they have closed.
func TestRolesThatHaveLeftStartNoReload(t *testing.T) {
	p := &process{settings: config.Default()}
	old, current := p.newRoles(), p.newRoles()
	old.listeners.leaving.Store(&succession{})
	if got := p.reload(t.Context(), old, time.Minute); got.Error != "another reload is in progress" {
		t.Errorf("reload of roles that have left: %+v", got)
	}
	if got := p.reload(t.Context(), current, time.Minute); got.Error != "" || got.Obstacle == "" {
		t.Errorf("reload of roles without a successor: %+v; want an obstacle", got)
	}
}

// Invalid or unreadable settings leave the policy unchanged.
func TestReloadSettings(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var next *config.Config
	var broken error
	p := &process{Options: Options{Reload: func() (*config.Config, error) { return next, broken }}, settings: config.Default(), log: slog.New(slog.DiscardHandler)}
	d := p.newRoles()
	d.leading.Store(&serverRole{Server: c.Server})
	strategy := func() scheduler.Strategy {
		d.reloadSettings(t.Context())
		policy, _ := c.Nodes.SchedulerPolicy()
		return policy.Strategy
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
