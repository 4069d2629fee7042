package agent

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// readNetworkUse records when sandboxes with an idle timeout last received traffic from their network.
func (a *Agent) readNetworkUse(ctx context.Context, instances ...*instance) {
	members := slices.DeleteFunc(instances, func(in *instance) bool { return !in.idlesInNetwork() })
	if len(members) == 0 {
		return
	}
	last, err := a.guests.network.LastUse()
	if err != nil {
		a.log.WarnContext(ctx, "network use not read", slog.Any("err", err))
	}
	for _, in := range members {
		in.mu.Lock()
		if at := last[in.rec.Network.GuestAddr]; at.After(in.usedAt) {
			in.usedAt, in.busyUntil = at, at.Add(a.cfg.ReportInterval+reportSlack)
		}
		in.mu.Unlock()
	}
}

// reportSlack is how late a report may be and still include a use that came just after the report before it.
const reportSlack = 500 * time.Millisecond

func (in *instance) idlesInNetwork() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.rec.IdleTimeout && in.rec.Address != "" && in.rec.State == types.StateRunning
}

// requestWakes adds the paused sandboxes that guests try to reach to the next report, so that the server resumes them. It runs until ctx is
// done. A lost request is repeated when the guest retransmits.
func (a *Agent) requestWakes(ctx context.Context) error {
	for ctx.Err() == nil {
		a.requestResume(a.guests.network.AwaitWanted(ctx)...)
	}
	return nil
}

// requestResume adds paused sandboxes to the next report.
func (rg *registry) requestResume(paused ...types.SandboxID) {
	ids := rg.takeWakes()
	for _, id := range paused {
		ids = append(ids, string(id))
	}
	slices.Sort(ids)
	ids = slices.Compact(ids)
	rg.wakes.Store(&ids)
	rg.wakeReporters()
}

// takeWakes returns the sandboxes that requestResume has collected since the last call.
func (rg *registry) takeWakes() []string {
	if ids := rg.wakes.Swap(nil); ids != nil {
		return *ids
	}
	return nil
}
