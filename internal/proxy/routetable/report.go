package routetable

import (
	"context"
	"log/slog"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
)

// reporter reports sandbox activity to the server. After an unacknowledged report, it resends everything.
type reporter struct {
	table    *Table
	traffic  traffic
	sequence int64
	// since is the time up to which activity is acknowledged. full means that the server may have lost that state.
	since time.Time
	full  bool
	every time.Duration
	// leaving means that the proxy accepts no new requests.
	leaving bool
}

// The rate limit and burst of prompted reports. A single pause is delayed by only milliseconds, and thousands of concurrent pauses do not
// flood the server.
const (
	promptsPerSecond = 20
	promptsAtOnce    = 4
)

// prompted triggers an immediate report. The server delays a pause until it knows that the sandbox is not in use.
func (t *Table) prompted() {
	select {
	case t.prompt <- struct{}{}:
	default:
	}
}

// report sends reports until ctx is canceled.
func (t *Table) report(ctx context.Context, tr traffic) {
	rp := &reporter{table: t, traffic: tr, full: true, every: t.cfg.ReportEvery}
	prompts := rate.NewLimiter(promptsPerSecond, promptsAtOnce)
	var result chan<- error
	for {
		err := rp.send(ctx)
		if err != nil && ctx.Err() == nil {
			t.log.LogAttrs(ctx, slog.LevelDebug, "activity not reported", slog.Any("err", err))
		}
		if result != nil {
			result <- err // the channel is buffered
		}
		result = nil
		wait := time.NewTimer(rp.every)
		select {
		case <-ctx.Done():
			wait.Stop()
			return
		case result = <-t.leaving:
			rp.leaving = true
			wait.Stop()
		case <-t.prompt:
			wait.Stop()
			_ = prompts.Wait(ctx) // if ctx is canceled, the next report fails and the loop exits
		case <-wait.C:
		}
	}
}

// send sends one report.
func (rp *reporter) send(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, rp.table.cfg.CallTimeout)
	defer cancel()
	since, now := rp.since, time.Now()
	if rp.full {
		since = time.Time{}
	}
	var listeners []string
	if rp.full && rp.table.cfg.Listeners != nil {
		listeners = rp.table.cfg.Listeners()
	}
	rp.sequence++
	self := rp.table.self() // read the table version first, so the activities include every request admitted before that version
	resp, err := rp.table.server.Report(ctx, &proxyv1.ReportRequest{
		Sequence: rp.sequence, Activities: activitiesToWire(rp.traffic.Activities(since)), Full: rp.full, Proxy: self, Leaving: rp.leaving,
		Time: timestamppb.Now(), Listeners: listeners,
	})
	if err != nil {
		rp.full = true
		rp.table.metrics.reports.WithLabelValues("failed").Inc()
		return fromServer(ctx, err)
	}
	if within := resp.GetWithin().AsDuration(); within > 0 {
		rp.every = min(rp.table.cfg.ReportEvery, within/3)
	}
	if resp.GetAcknowledgedSequence() != rp.sequence {
		rp.full = true
		rp.table.metrics.reports.WithLabelValues("refused").Inc()
		return nil
	}
	rp.since, rp.full = now, false
	rp.table.metrics.reports.WithLabelValues("acknowledged").Inc()
	return nil
}

// self returns the proxy's description, or nil for an unlisted proxy.
func (t *Table) self() *proxyv1.Proxy {
	if t.cfg.Self == nil {
		return nil
	}
	s := t.cfg.Self()
	t.mu.RLock()
	defer t.mu.RUnlock()
	return &proxyv1.Proxy{
		Rights:  int32(types.CurrentLevel),
		Version: s.Version, Address: s.Address, StartedAt: timestamppb.New(s.Started), Connections: int32(min(s.Connections, 1<<30)), //nolint:gosec // bounded
		Requests: int32(min(s.Requests, 1<<30)), Table: t.name, TableVersion: t.version, //nolint:gosec // bounded
	}
}

func activitiesToWire(all []types.Activity) []*proxyv1.Activity {
	out := make([]*proxyv1.Activity, 0, len(all))
	for _, a := range all {
		out = append(out, &proxyv1.Activity{Id: string(a.ID), Open: int32(min(a.Open, 1<<30)), Last: timestamppb.New(a.Last)}) //nolint:gosec // bounded
	}
	return out
}
