package handover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// reportInterval is how often a finishing daemon reports its open requests, and learns which of them must end.
	reportInterval = 250 * time.Millisecond
	// silentAfter is how long a report counts. forgetAfter leaves time to tell the server that its requests have ended.
	silentAfter = 5 * time.Second
	forgetAfter = time.Minute
)

// Proxy is the proxy of a daemon.
type Proxy interface {
	Changed(r types.Route)
	Activities(since time.Time) []types.Activity
	Commands() int
}

// report describes a finishing daemon. It is the last one if it has no connections.
type report struct {
	client.FinishingProcess

	Uses []use `json:"uses"`
	// Commands is the number of open SDK commands.
	Commands int `json:"commands"`

	received time.Time
}

// use is types.Activity with stable names.
type use struct {
	ID   types.SandboxID `json:"id"`
	Open int             `json:"open"`
	Last time.Time       `json:"last"`
}

func (r *report) isLive() bool { return r.Connections > 0 && time.Since(r.received) < silentAfter }

// Finish applies the next daemons' decisions to the remaining connections. It returns when none is left, grace has passed, ctx is done or
// the host has no daemon. p may be nil. Preconditions: Withdraw has been called.
func (d *Daemon) Finish(ctx context.Context, p Proxy, version string, grace time.Duration) {
	self := client.FinishingProcess{PID: os.Getpid(), Version: version, Deadline: time.Now().Add(grace).UTC()}
	for ctx.Err() == nil {
		if self.Connections = int(d.clients.Load()); time.Now().After(self.Deadline) {
			self.Connections = 0
		}
		if err := d.report(ctx, p, self); self.Connections == 0 || errors.Is(err, errNoDaemon) {
			return
		}
		retry.Wait(ctx, reportInterval)
	}
}

func (d *Daemon) report(ctx context.Context, p Proxy, self client.FinishingProcess) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	in := message{Report: &report{FinishingProcess: self}}
	if p != nil {
		in.Report.Commands = p.Commands()
		for _, a := range p.Activities(time.Time{}) {
			in.Report.Uses = append(in.Report.Uses, use{ID: a.ID, Open: a.Open, Last: a.Last})
		}
	}
	if d.Local.Node != nil {
		in.IDs = d.Local.Node.Connected()
	}
	out, err := d.call(ctx, "report", &in)
	for i := range out.Routes {
		p.Changed(out.route(i))
	}
	for _, id := range out.IDs {
		d.Local.Node.Disconnect(id)
	}
	return err
}

// receive stores a report. It returns the routes of the sandboxes with open requests, and those of in.IDs whose connections must close.
func (d *Daemon) receive(ctx context.Context, in *message) (out message) {
	r := in.Report
	r.received = time.Now()
	d.mu.Lock()
	d.finishing[fmt.Sprint(r.PID, r.Deadline)] = r
	d.mu.Unlock()
	for _, u := range r.Uses {
		if u.Open == 0 {
			continue
		}
		route, err := types.Route{}, errdefs.ErrNotFound // without a proxy, nothing could end the request later
		if d.Local.Router != nil {
			route, err = d.Route(ctx, u.ID)
		}
		if errors.Is(err, errdefs.ErrNotFound) {
			out.addRoute(types.Route{ID: u.ID, State: types.StateDeleted})
		} else if err == nil {
			out.addRoute(route)
		}
	}
	out.IDs = slices.DeleteFunc(in.IDs, func(id types.SandboxID) bool { return d.Local.Node != nil && !d.Local.Node.HasDisconnected(id) })
	return out
}

// reports returns the recent reports.
func (d *Daemon) reports() []*report {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.finishing, func(_ string, r *report) bool { return time.Since(r.received) > forgetAfter })
	return slices.Collect(maps.Values(d.finishing))
}

// Finishing returns the other processes that still have connections, oldest first. Each failed reload adds a report for its process.
func (d *Daemon) Finishing() []client.FinishingProcess {
	byPID := map[int]client.FinishingProcess{}
	for _, r := range d.reports() {
		if !r.isLive() || r.PID == os.Getpid() {
			continue
		}
		p, other := r.FinishingProcess, byPID[r.PID]
		if p.Connections += other.Connections; other.Deadline.After(p.Deadline) {
			p.Deadline = other.Deadline
		}
		byPID[r.PID] = p
	}
	return slices.SortedFunc(maps.Values(byPID), func(a, b client.FinishingProcess) int { return a.Deadline.Compare(b.Deadline) })
}

// Commands returns the number of commands that SDKs have open through the finishing daemons. A stop would end those too.
func (d *Daemon) Commands() (n int) {
	for _, r := range d.reports() {
		if r.isLive() {
			n += r.Commands
		}
	}
	return n
}

// Activities adds the requests of the finishing daemons to those of p, so that their sandboxes do not count as idle.
func (d *Daemon) Activities(p Proxy, since time.Time) []types.Activity {
	own, reports := p.Activities(since), d.reports()
	if len(reports) == 0 {
		return own
	}
	sums := make(map[types.SandboxID]types.Activity)
	for _, a := range p.Activities(time.Time{}) { // a sum needs the unchanged ones too
		sums[a.ID] = a
	}
	for _, r := range reports {
		for _, u := range r.Uses {
			sum := sums[u.ID]
			if sum.ID = u.ID; r.isLive() {
				sum.Open += u.Open
			}
			if u.Last.After(sum.Last) {
				sum.Last = u.Last
			}
			sums[u.ID] = sum
		}
	}
	return slices.Collect(maps.Values(sums))
}
