package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	// serverTimeout limits one call to the server.
	serverTimeout = 10 * time.Second
	// maxReport is the maximum number of changes in an incremental report.
	maxReport = 256
	// maxServerBackoff limits the delay after a failed call to the server.
	maxServerBackoff = 5 * time.Second
	// fullReportInterval is the minimum time between full reports to a server that is behind the journal's oldest change.
	fullReportInterval = 250 * time.Millisecond
)

// registration is the state of the node's session with a server.
type registration struct {
	epoch      int64
	acked      int64
	full       bool // the server needs a full report
	fellBehind bool // a full report was sent because the journal has dropped changes that the server lacks
	uses       cputime.Cursor
	// address is the address that the node advertised.
	address string
	// withdrawals is Agent.withdrawals before the node listed its checkpoints.
	withdrawals int64
}

// reporter sends the node's reports to one server.
type reporter struct {
	*Agent
	server nodev1connect.NodeServiceClient
	// primary marks the server whose acknowledgments let the journal drop changes, and whose token secret the node uses.
	primary bool
	wakeup  chan struct{} // capacity 1; the journal may have something to report
	// shutdownAcked is closed once the server knows that this process is shutting down.
	shutdownAcked chan struct{}
	shutdownOnce  sync.Once
	// saveSecret saves the cluster's token secret when it changes.
	saveSecret  func(secret []byte) error
	savedSecret []byte
	// admissions is how many of the journal's admissions the server has received.
	admissions atomic.Int64
}

// newReporter returns a reporter for a server. remember is set only for the primary server.
func newReporter(a *Agent, server nodev1connect.NodeServiceClient, remember func([]byte) error) *reporter {
	return &reporter{
		Agent: a, server: server, primary: remember != nil, wakeup: make(chan struct{}, 1), shutdownAcked: make(chan struct{}), saveSecret: remember, savedSecret: a.cfg.TokenSecret,
	}
}

// run registers the node, then reports each change promptly and the load periodically.
func (a *reporter) run(ctx context.Context) error {
	var reg *registration
	timer := time.NewTimer(0)
	defer timer.Stop()
	for tries, rejected := 0, false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-a.wakeup:
			retry.Wait(ctx, a.cfg.ReportDelay)
			drain(a.wakeup)
		}
		var err error
		if reg == nil || reg.address != a.cfg.address() || reg.withdrawals != a.withdrawals.Load() {
			reg, err = a.register(ctx)
		}
		if err == nil {
			err = a.sendReports(ctx, reg)
		}
		wait := a.cfg.ReportInterval
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			tries, rejected = 0, false
			a.afterReports(ctx, reg)
		case needsRegistration(err) && reg != nil:
			a.log.InfoContext(ctx, "registering again", slog.Any("err", err))
			if reg, wait = nil, 0; rejected { // the first rejection only means that the server is a new one
				wait = min(maxServerBackoff, retry.After(tries))
				tries++
			}
			rejected = true
		default:
			wait = min(maxServerBackoff, retry.After(tries))
			tries, rejected = tries+1, false
			a.log.WarnContext(ctx, "report to the server failed, retrying", slog.Duration("in", wait), slog.Any("err", err))
		}
		timer.Reset(wait)
		if err != nil {
			drain(a.wakeup) // wait for the backoff timer
		}
	}
}

// afterReports runs after a server is up to date. A secondary server can fall behind the journal and then gets full reports, which are rate limited
// here.
func (a *reporter) afterReports(ctx context.Context, reg *registration) {
	switch {
	case a.primary:
		a.metrics.reported.SetToCurrentTime()
	case reg.fellBehind:
		reg.fellBehind = false
		retry.Wait(ctx, fullReportInterval)
	}
}

func drain(c chan struct{}) {
	select {
	case <-c:
	default:
	}
}

// needsRegistration reports whether the server does not know the node or its epoch.
func needsRegistration(err error) bool {
	if errors.Is(err, errdefs.ErrConflict) || isNotFound(err) || errors.Is(err, errdefs.ErrDenied) {
		return true
	}
	switch connect.CodeOf(err) { //nolint:exhaustive // all other errors are retried without registering again
	case connect.CodeFailedPrecondition, connect.CodeNotFound, connect.CodeAborted, connect.CodeUnauthenticated:
		return true
	default:
		return false
	}
}

// sendReports sends reports until the server is up to date. The last one always carries the load.
func (a *reporter) sendReports(ctx context.Context, reg *registration) error {
	for {
		admissions := a.journal.Totals().Admissions
		req, last, err := a.nextReport(ctx, reg)
		if err != nil {
			return err
		}
		uses := a.guests.used.Pending(&reg.uses, now())
		req.Uses = usesToWire(uses)
		rctx, cancel := context.WithTimeout(ctx, serverTimeout)
		resp, err := a.server.Report(rctx, req)
		cancel()
		if err != nil {
			return err
		}
		a.admissions.Store(admissions)
		reg.uses.Ack(uses, now())
		if a.primary {
			a.MarkBackupsReported(req.GetVolumeCopies())
			a.applyResponse(resp)
		}
		if req.GetStopping() {
			a.shutdownOnce.Do(func() { close(a.shutdownAcked) })
		}
		acked := resp.GetAcknowledgedSequence()
		switch {
		case req.GetFull():
			acked = max(acked, last) // the full report covers all changes up to last
			reg.full = false
		case len(req.GetChanges()) == 0:
			acked = reg.acked // there was nothing to acknowledge
		case acked <= reg.acked:
			reg.full = acked < reg.acked
			return errdefs.Unavailablef("the server acknowledged changes up to %d; it was sent those from %d to %d", acked, reg.acked+1, last)
		}
		if acked > reg.acked {
			reg.acked = acked
			if err := a.acknowledge(ctx, acked); err != nil {
				return err
			}
		}
		if acked >= a.journal.Totals().Sequence {
			return nil
		}
	}
}

// applyResponse applies the instructions in the primary server's response.
func (a *reporter) applyResponse(resp *nodev1.ReportResponse) {
	a.setServerEnforces(resp.GetDecides().AsDuration())
	a.evacuator.observe(resp.GetEvacuation())
	if a.cordoned.Swap(resp.GetCordoned()) != resp.GetCordoned() {
		a.wakeReconciler()
	}
}

// acknowledge records that the primary server has the changes up to n. It ignores other servers.
func (a *reporter) acknowledge(ctx context.Context, n int64) error {
	if !a.primary {
		return nil
	}
	if err := a.journal.Acknowledge(ctx, n); err != nil {
		return err
	}
	a.acked.Store(n)
	a.wakeReconciler()
	return nil
}

// nextReport builds the next report and returns the number of the last change that it covers.
func (a *reporter) nextReport(ctx context.Context, reg *registration) (req *nodev1.ReportRequest, last int64, err error) {
	l := a.journal.Totals()
	req = &nodev1.ReportRequest{
		NodeId: string(a.node), Epoch: reg.epoch, Load: a.loadOf(&l), Busy: a.activeSandboxes(ctx), Time: wire.TimeToWire(now()),
		Stopping: a.stopping.Load(),
	}
	if a.primary {
		req.VolumeCopies, req.Wake = a.UnreportedBackups(), a.takeWakes()
	}
	if !reg.full {
		changes, complete, err := a.journal.Changes(ctx, reg.acked, maxReport)
		if err != nil {
			return nil, 0, err
		}
		if complete {
			for i := range changes {
				req.Changes = append(req.Changes, toWireChange(&changes[i]))
			}
			return req, reg.acked + int64(len(changes)), nil
		}
		reg.fellBehind = true
	}
	req.Full = true
	if req.Changes, err = a.fullReport(ctx); err != nil {
		return nil, 0, err
	}
	return req, l.Sequence, nil
}

// fullReport returns, in order, the latest change of every reported sandbox and all unacknowledged changes.
func (a *reporter) fullReport(ctx context.Context) ([]*nodev1.Change, error) {
	recs, err := a.journal.Records(ctx)
	if err != nil {
		return nil, err
	}
	var all []journal.Change
	for i := range recs {
		if r := &recs[i]; r.Last.Sequence > 0 {
			all = append(all, journal.Change{Sequence: r.Last.Sequence, Time: r.Last.Time, Type: r.Last.Type, Sandbox: r.Sandbox})
		}
	}
	l := a.journal.Totals()
	for after := max(l.Acknowledged, l.Oldest-1); after < l.Sequence; after += maxReport {
		changes, _, err := a.journal.Changes(ctx, after, maxReport)
		if err != nil {
			return nil, err
		}
		all = append(all, changes...)
	}
	slices.SortStableFunc(all, func(x, y journal.Change) int { return cmp.Compare(x.Sequence, y.Sequence) })
	for i := 1; i < len(all); i++ {
		if all[i-1].Sequence == all[i].Sequence { // the one from the record stays, and lacks these
			all[i-1].Message, all[i-1].Activity = all[i].Message, all[i].Activity
		}
	}
	all = slices.CompactFunc(all, func(x, y journal.Change) bool { return x.Sequence == y.Sequence })
	out := make([]*nodev1.Change, 0, len(all))
	for i := range all {
		out = append(out, toWireChange(&all[i]))
	}
	return out, nil
}

func toWireChange(c *journal.Change) *nodev1.Change {
	out := &nodev1.Change{Sequence: c.Sequence, Time: wire.TimeToWire(c.Time), Type: c.Type, Message: c.Message, Sandbox: wire.SandboxToWire(&c.Sandbox)}
	if c.Activity != nil {
		out.Activity, _ = json.Marshal(c.Activity) // the journal has encoded it before
	}
	return out
}
