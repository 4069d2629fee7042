package vmm

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// The node samples a guest's resource use every usageInterval, and retains each sample in memory for usageRetention.
const usageInterval, usageRetention = 10 * time.Second, time.Hour

type usageHistory struct {
	mu      sync.Mutex
	samples []types.VMUsage
}

func (h *usageHistory) add(u types.VMUsage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples = append(slices.DeleteFunc(h.samples, func(old types.VMUsage) bool { return u.Time.Sub(old.Time) >= usageRetention }), u)
}

// sampleUsage records what the guest agent reports, until ctx is done.
func (m *instance) sampleUsage(ctx context.Context, r *qemuProcess) {
	for retry.Wait(ctx, usageInterval) {
		if rec, _ := m.current(); !r.agent.up.Load() || checkAwake(&rec) != nil {
			continue
		}
		var u types.VMUsage
		bounded, cancel := context.WithTimeout(ctx, agentTimeout)
		if m.callAgentJSON(bounded, http.MethodGet, "/metrics", "", &u) == nil {
			u.Time = time.Now()
			r.usage.add(u)
		}
		cancel()
	}
}

// Usage returns the recent samples of a VM's resource use, oldest first. A stopped VM has none. Errors: ErrNotFound.
func (ms *Manager) Usage(id types.VMID) ([]types.VMUsage, error) {
	m, err := ms.find(id)
	if err != nil {
		return nil, err
	}
	_, r := m.current()
	if r == nil {
		return nil, nil
	}
	r.usage.mu.Lock()
	defer r.usage.mu.Unlock()
	return slices.Clone(r.usage.samples), nil
}
