package vmm

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// bootTimeout is how long a guest counts as booting without a response from its agent. It allows for emulated CPUs on a busy host.
const bootTimeout = 10 * time.Minute

// bootProgress tracks one boot of a guest.
type bootProgress struct {
	mu    sync.Mutex
	since time.Time
	state types.VMReadiness
}

func (b *bootProgress) restart() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.since, b.state = time.Now(), types.VMBooting
}

func (b *bootProgress) get() (types.VMReadiness, time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state, b.since
}

// set records the state, unless the guest has rebooted after since.
func (b *bootProgress) set(state types.VMReadiness, since time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.since.Equal(since) {
		b.state = state
	}
}

// watchBoot updates the guest's readiness until ctx is done.
func (m *instance) watchBoot(ctx context.Context, r *qemuProcess) {
	for announced := types.VMBooting; retry.Wait(ctx, minProbeDelay); {
		state, since := r.boot.get()
		rec, _ := m.current()
		expected := rec.Seeded && time.Since(since) < bootTimeout
		switch {
		case state == types.VMReady:
		case r.agent.up.Load() && (!expected || m.hasUser(ctx, rec.User)):
			state = types.VMReady
		case !expected:
			state = types.VMNoAgent
		}
		if r.boot.set(state, since); state != announced {
			announced = state
			m.notify()
		}
	}
}

// hasUser reports whether cloud-init has created the VM's user. Until then, the agent would run commands as root.
func (m *instance) hasUser(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	resp, err := m.requestAgent(ctx, http.MethodGet, "/files?path=/etc/passwd", "")
	if err != nil {
		return false
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	accounts, err := io.ReadAll(io.LimitReader(resp.Body, maxAgentResponse))
	return err == nil && (name == "" || strings.Contains(string(accounts), "\n"+name+":"))
}
