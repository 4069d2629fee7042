package routing

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// ReportWithin is the maximum interval between a proxy's activity reports.
	ReportWithin = 10 * time.Second
	// localReports is the polling interval of the embedded proxy.
	localReports = 2 * time.Second
)

// Activity tracks the sandbox activity that proxies report. It is not persisted: after a restart, every proxy sends a full report.
type Activity struct {
	started time.Time
	// ReportNow requests an immediate report from the embedded proxy.
	ReportNow chan struct{}

	mu sync.Mutex
	// loaded is set once the list of online proxies is loaded.
	loaded  bool
	proxies map[string]*proxyState
	// listed are the proxies that this server dials.
	listed []*listedProxy
	// reported is closed on the next report. It is nil if there are no waiters.
	reported chan struct{}
	// own is the server's own use of sandboxes, for the console.
	own map[types.SandboxID]types.Activity
}

// proxyState is the reported state of one proxy.
type proxyState struct {
	// online means that the proxy has a presence record, so its reports are required.
	online bool
	// listed means that this server dials the proxy and it has not left, so its reports are required.
	listed bool
	// reached is when the server last connected to a listed proxy.
	reached time.Time
	// lastReport is when the last report arrived. asOf is when its collection started, if known. Both are zero before the first report.
	lastReport, asOf time.Time
	sequence         int64
	status           proxyStatus
	uses             map[types.SandboxID]types.Activity
}

// proxyStatus is the status that a proxy reports.
type proxyStatus struct {
	address, version      string
	started               time.Time
	connections, requests int
	// table and at are the proxy's position in the route log.
	table   string
	at      int64
	leaving bool
}

// newActivity returns a tracker that knows only the addresses of the proxies that this server dials.
func newActivity(now time.Time, all bool, listed []string) *Activity {
	a := &Activity{started: now, ReportNow: make(chan struct{}, 1), loaded: all, proxies: make(map[string]*proxyState), own: make(map[types.SandboxID]types.Activity)}
	for _, address := range listed {
		a.listed = append(a.listed, &listedProxy{address: address})
	}
	return a
}

// expected reports whether activity is incomplete without this proxy's reports.
func (p *proxyState) expected() bool {
	return p.online || p.listed && min(time.Since(p.reached), time.Since(p.lastReport)) <= listedWait
}

// Loaded records that all online proxies are known.
func (a *Activity) Loaded() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.loaded = true
}

// Expect records that a proxy is online, so its reports are required.
func (a *Activity) Expect(proxy string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ofLocked(proxy).online = true
}

// Gone records that a proxy is offline. Any further reports from it still count.
func (a *Activity) Gone(proxy string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ofLocked(proxy).online = false
}

// setStatus records a proxy's status.
func (a *Activity) setStatus(proxy string, says proxyStatus) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ofLocked(proxy).status = says
	if says.leaving {
		a.awayLocked(proxy)
	}
	a.notifyLocked()
}

// NextReport returns a channel that is closed on the next report.
func (a *Activity) NextReport() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.reported == nil {
		a.reported = make(chan struct{})
	}
	return a.reported
}

func (a *Activity) notifyLocked() {
	if a.reported != nil {
		close(a.reported)
		a.reported = nil
	}
}

// each calls f with every proxy that is online or has reported recently.
func (a *Activity) each(f func(id string, u *proxyState)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, u := range a.proxies {
		f(id, u)
	}
}

func (a *Activity) ofLocked(proxy string) *proxyState {
	p := a.proxies[proxy]
	if p == nil {
		p = &proxyState{uses: make(map[types.SandboxID]types.Activity)}
		a.proxies[proxy] = p
	}
	return p
}

// Forget deletes the state of a proxy that left the cluster.
func (a *Activity) Forget(proxy string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.awayLocked(proxy)
	delete(a.proxies, proxy)
}

// report applies a proxy's report, whose collection started at asOf, and returns the last applied sequence number. If an earlier report is
// missing, that differs from sequence, and the proxy must send a full report.
func (a *Activity) report(proxy string, asOf time.Time, sequence int64, full bool, all []types.Activity) int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	p := a.ofLocked(proxy)
	if !full && (p.lastReport.IsZero() || sequence != p.sequence+1) {
		return p.sequence
	}
	if full {
		for id, u := range p.uses {
			u.Open = 0 // a full report lists all open requests
			p.uses[id] = u
		}
	}
	for _, u := range all {
		if u.Last.After(now) {
			u.Last = now // its clock is ahead
		}
		if old := p.uses[u.ID].Last; old.After(u.Last) {
			u.Last = old
		}
		p.uses[u.ID] = u
	}
	p.lastReport, p.asOf, p.sequence = now, asOf, sequence
	return sequence
}

// of returns a sandbox's open requests and last use across all proxies. The result is incomplete if a proxy's report is overdue, the proxy
// list is not loaded, or the server started too recently for proxies to reconnect.
func (a *Activity) of(id types.SandboxID, now time.Time) (open int, last time.Time, complete bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	complete = a.loaded && now.Sub(a.started) >= ReportWithin
	for _, p := range a.proxies {
		u, heard := p.uses[id], now.Sub(p.lastReport) <= ReportWithin
		if heard || p.expected() {
			open += u.Open
		}
		if u.Last.After(last) {
			last = u.Last
		}
		complete = complete && (heard || !p.expected())
	}
	complete = complete && !a.awaitsFirstContact(now)
	if own := a.own[id]; own.Last.After(last) {
		return open + own.Open, own.Last, complete
	}
	return open + a.own[id].Open, last, complete
}

// Use marks a sandbox as in use by the server itself until done is called.
func (a *Activity) Use(id types.SandboxID) (done func()) {
	count := func(by int) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.own[id] = types.Activity{ID: id, Open: a.own[id].Open + by, Last: time.Now()}
	}
	count(1)
	return sync.OnceFunc(func() { count(-1) })
}

// prune evicts offline proxies and the activity of unknown sandboxes. It returns the activity that the evicted proxies reported.
func (a *Activity) prune(now time.Time, known func(types.SandboxID) bool) (past []types.Activity) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.proxies, func(_ string, p *proxyState) bool {
		if p.expected() || now.Sub(p.lastReport) <= ReportWithin {
			return false
		}
		past = slices.AppendSeq(past, maps.Values(p.uses))
		return true
	})
	maps.DeleteFunc(a.own, func(id types.SandboxID, u types.Activity) bool { return u.Open == 0 && !known(id) })
	for _, p := range a.proxies {
		maps.DeleteFunc(p.uses, func(id types.SandboxID, u types.Activity) bool { return u.Open == 0 && !known(id) })
	}
	return past
}

// Activity returns a sandbox's open requests and last use across all proxies. If complete is false, a report is overdue and the real
// activity may be higher.
func (rt *Router) Activity(id types.SandboxID) (open int, last time.Time, complete bool) {
	return rt.Usage.of(id, time.Now())
}

// LocalProxy is the proxy that is embedded in the server.
type LocalProxy interface {
	Follower
	// Activities returns the activity of every sandbox that was used after since.
	Activities(since time.Time) []types.Activity
	// Open returns the number of open client connections and requests.
	Open() (connections, requests int)
}

// localProxy is the ID of the embedded proxy. Other proxy IDs have 6 characters.
const localProxy = "local"

// RunProxy sends route changes to the embedded proxy and collects its activity until ctx is done.
func (rt *Router) RunProxy(ctx context.Context, p LocalProxy) error {
	var wait sync.WaitGroup
	wait.Go(func() { rt.followRoutes(ctx, p) })
	defer wait.Wait()
	tick := time.NewTicker(localReports)
	defer tick.Stop()
	var since time.Time
	for sequence := int64(1); ; sequence++ {
		now := time.Now()
		rt.Usage.report(localProxy, now, sequence, sequence == 1, p.Activities(since))
		connections, requests := p.Open()
		rt.Usage.setStatus(localProxy, proxyStatus{connections: connections, requests: requests})
		since = now
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		case <-rt.Usage.ReportNow: // a caller is waiting for a report
		}
	}
}

// AllSince reports whether every online proxy has reported after moment and has the routes up to version. local is the result for the
// embedded proxy, which reads the index directly.
func (a *Activity) AllSince(moment time.Time, table string, version int64) (local, all bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	local, all = true, true
	for id, p := range a.proxies {
		switch {
		case id == localProxy:
			local = p.asOf.After(moment)
		case !p.expected() && time.Since(p.lastReport) > ReportWithin:
		case p.lastReport.After(moment) && p.status.table == table && p.status.at >= version:
		default:
			all = false
		}
	}
	return local, local && all && !a.awaitsFirstContact(time.Now())
}
