package routing

import (
	"slices"
	"time"
)

// listedWait is how long a listed proxy may be silent before the server assumes that it carries no traffic. It is long because the proxy may
// only be cut off from the server, and an idle timeout can kill a sandbox.
const listedWait = ReportWithin + time.Hour

// listedProxy is a proxy that the server dials because its settings list it. It has no lease whose expiry would show that it is gone, so no
// sandbox counts as idle while its reports are missing, up to listedWait.
type listedProxy struct {
	address string
	// id is the ID of the proxy that responded at the address, or empty if none has.
	id string
	// left means that the proxy left or was removed, and has not returned.
	left bool
}

// upToDate reports whether the proxy's activity is up to date. It requires a.mu.
func (l *listedProxy) upToDate(a *Activity, now time.Time) bool {
	p := a.proxies[l.id]
	return l.left || l.id != "" && p != nil && now.Sub(p.lastReport) <= ReportWithin
}

// ProxyReached records which proxy responded at an address that this server dials.
func (rt *Router) ProxyReached(address, id string) {
	a := rt.Usage
	a.mu.Lock()
	defer a.mu.Unlock()
	i := slices.IndexFunc(a.listed, func(l *listedProxy) bool { return l.address == address })
	if i < 0 {
		return
	}
	if l := a.listed[i]; l.id != id {
		if before := a.proxies[l.id]; before != nil {
			before.listed = false // another host has replaced it
		}
		l.id = id
	}
	a.listed[i].left = false
	p := a.ofLocked(id)
	p.listed, p.reached = true, time.Now()
}

// awaitsFirstContact reports whether the server still waits for a listed proxy that it has never reached. It requires a.mu.
func (a *Activity) awaitsFirstContact(now time.Time) bool {
	return now.Sub(a.started) <= listedWait && slices.ContainsFunc(a.listed, func(l *listedProxy) bool { return l.id == "" && !l.left })
}

// ProxiesMissing returns the number of dialed proxies whose reports are overdue.
func (rt *Router) ProxiesMissing() int {
	a, missing := rt.Usage, 0
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, l := range a.listed {
		if !l.upToDate(a, time.Now()) {
			missing++
		}
	}
	return missing
}

// awayLocked records that a listed proxy carries no traffic until it returns.
func (a *Activity) awayLocked(proxy string) {
	for _, l := range a.listed {
		if l.id == proxy {
			l.left = true
		}
	}
	if p := a.proxies[proxy]; p != nil {
		p.listed = false
	}
}

// missing returns the listed proxies whose reports are overdue.
func (a *Activity) missing(now time.Time) []listedProxy {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []listedProxy
	for _, l := range a.listed {
		if !l.upToDate(a, now) {
			out = append(out, *l)
		}
	}
	return out
}

// withMissing marks those proxies as unreachable in known, adding them if necessary.
func (rt *Router) withMissing(known map[string]Proxy, now time.Time) {
	for _, l := range rt.Usage.missing(now) {
		p, ok := known[l.id]
		if !ok {
			known[l.address] = Proxy{ID: l.id, Name: l.address, State: ProxyUnreachable, Behind: -1}
			continue
		}
		p.State = ProxyUnreachable
		known[l.id] = p
	}
}
