package daemon

import (
	"log/slog"
	"os"
	"strconv"
	"sync/atomic"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// emulationPolicy applies require-kvm to what a node starts without its server: VMs with autostart, and sandboxes of its local API. It stores
// the server's value, because autostart precedes the first registration.
type emulationPolicy struct {
	path     string
	log      *slog.Logger
	required atomic.Bool
}

// loadEmulationPolicy reads the stored value, unless the server has this process's settings.
func (rs *roles) loadEmulationPolicy() *emulationPolicy {
	p := &emulationPolicy{path: rs.path("node", "require-kvm"), log: rs.log}
	if rs.server != nil {
		p.set(rs.cfg.RequireKVM)
	} else {
		p.required.Store(p.stored())
	}
	return p
}

func (p *emulationPolicy) stored() bool {
	text, _ := os.ReadFile(p.path) // missing until a server has required KVM
	return string(text) == strconv.FormatBool(true)
}

// set records the server's value.
func (p *emulationPolicy) set(required bool) {
	p.required.Store(required)
	if p.stored() == required {
		return
	}
	if err := durable.Write(p.path, strconv.AppendBool(nil, required), 0o600); err != nil { // the next registration retries
		p.log.Warn("require-kvm not stored", slog.Any("err", err))
	}
}

// check returns ErrConflict if emulation is forbidden.
func (p *emulationPolicy) check() error {
	if p.required.Load() {
		return errdefs.Conflictf("this node has no KVM, and require-kvm forbids emulation; enable virtualization on its host, or use another node")
	}
	return nil
}
