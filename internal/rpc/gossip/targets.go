package gossip

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// dialCheckInterval is how often targets are checked for a due dial. reviewEvery is how often notices are verified again.
	dialCheckInterval = 250 * time.Millisecond
	reviewEvery       = 30 * time.Second
	// maxBackoff limits the delay before an unreachable host is redialed. redialInterval applies to a host that responded but advertises
	// another address.
	maxBackoff, redialInterval = 5 * time.Second, 30 * time.Second
	// maxDials limits concurrent dials.
	maxDials = 4
	// maxLearned limits the peer addresses that are retained in case the targets disappear.
	maxLearned = 64
)

// Target is a host that this host dials repeatedly.
type Target struct {
	// Host is HOST:PORT as it was given.
	Host string
	// Tried means that it has been dialed at least once, Reached that it is online, and Self that it is this host.
	Tried, Reached, Self bool
	// Err is the error of the last dial.
	Err error
}

// Targets dials a list of hosts until they respond, and again whenever they are lost. The hosts need not exist yet, and may include this
// one. It also dials the addresses that it has learned, which heals network partitions. It is safe for concurrent use.
type Targets struct {
	pool *Pool

	mu         sync.Mutex
	configured []string
	learned    []string
	state      map[string]*dialing
	busy       int
}

// dialing is the dial state of one host.
type dialing struct {
	tried, now, reached bool
	addresses           []string
	failures            int
	next                time.Time
	err                 error
}

// NewTargets returns the targets for Run to dial. learned are the peer addresses saved by an earlier run.
func NewTargets(c *Pool, hosts, learned []string) *Targets {
	return &Targets{pool: c, configured: slices.Clone(hosts), learned: slices.Clone(learned), state: make(map[string]*dialing)}
}

// Set replaces the targets. Hosts that are already connected stay in the pool.
func (t *Targets) Set(hosts []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.configured = slices.Clone(hosts)
	for _, d := range t.state {
		d.next, d.failures = time.Time{}, 0
	}
}

// Redial ends the backoff of the targets that have not responded.
func (t *Targets) Redial() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, host := range t.configured {
		if d := t.state[host]; d != nil && d.err != nil && !errors.Is(d.err, errdefs.ErrDenied) {
			d.next = time.Time{}
		}
	}
}

// List returns the targets in the order that they were given.
func (t *Targets) List() []Target {
	own := t.pool.Address()
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make([]Target, 0, len(t.configured))
	for _, host := range t.configured {
		one := Target{Host: host}
		if d := t.state[host]; d != nil {
			one.Tried, one.Reached, one.Err, one.Self = d.tried, d.reached, d.err, slices.Contains(d.addresses, own)
		}
		out = append(out, one)
	}
	return out
}

// Learned returns the addresses of recently seen hosts.
func (t *Targets) Learned() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.learned)
}

// Run dials until ctx is canceled.
func (t *Targets) Run(ctx context.Context) {
	var dials sync.WaitGroup
	defer dials.Wait()
	tick := time.NewTicker(dialCheckInterval)
	defer tick.Stop()
	review := time.NewTicker(reviewEvery)
	defer review.Stop()
	for {
		for _, host := range t.due(time.Now()) {
			dials.Go(func() { t.dial(ctx, host) })
		}
		select {
		case <-ctx.Done():
			return
		case <-review.C:
			t.pool.Reverify()
		case <-tick.C:
		}
	}
}

// due records which hosts are online and returns those that must be dialed now.
func (t *Targets) due(now time.Time) []string {
	own := t.pool.Address()
	online := map[string]struct{}{own: {}}
	for _, n := range t.pool.members() {
		online[n.Address()] = struct{}{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for at := range online {
		if at != own && !slices.Contains(t.learned, at) {
			t.learned = append(t.learned, at)
			t.learned = t.learned[max(0, len(t.learned)-maxLearned):]
		}
	}
	var out []string
	for _, host := range slices.Concat(t.configured, t.learned) {
		d := t.state[host]
		if d == nil {
			d = &dialing{}
			if _, _, err := net.SplitHostPort(host); err == nil && !slices.Contains(t.configured, host) {
				d.addresses = []string{host}
			}
			t.state[host] = d
		}
		is := slices.ContainsFunc(d.addresses, func(a string) bool { _, is := online[a]; return is })
		if is {
			d.reached, d.tried, d.err, d.failures = true, true, nil, 0
			continue
		}
		if d.reached && d.next.Before(now) {
			d.reached = false
		}
		if !d.now && !d.next.After(now) && t.busy < maxDials {
			d.now = true
			t.busy++
			out = append(out, host)
		}
	}
	return out
}

// dial tries one host once.
func (t *Targets) dial(ctx context.Context, host string) {
	addresses, err := resolve(ctx, host)
	if err == nil && !slices.Contains(addresses, t.pool.Address()) {
		var errs []error
		for _, at := range addresses {
			if err = t.pool.Dial(ctx, at); err == nil {
				break
			}
			errs = append(errs, err)
		}
		if err != nil {
			err = errors.Join(errs...)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.state[host]
	t.busy--
	d.now, d.tried, d.err, d.addresses = false, true, err, addresses
	if d.reached = err == nil; d.reached {
		d.failures, d.next = 0, time.Now().Add(redialInterval)
		return
	}
	d.next = time.Now().Add(min(retry.After(d.failures), maxBackoff))
	d.failures++
}

// resolve returns the IP:PORT of a HOST:PORT.
func resolve(ctx context.Context, host string) ([]string, error) {
	name, port, err := net.SplitHostPort(host)
	if err != nil {
		return nil, errdefs.Invalidf("host %.80q: expected HOST or HOST:PORT", host)
	}
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err != nil {
		return nil, errdefs.Unavailablef("cannot resolve %s (%v)", name, err)
	}
	out := make([]string, 0, len(found))
	for _, a := range found {
		out = append(out, net.JoinHostPort(a.Unmap().String(), port))
	}
	return out, nil
}

// HostPort normalizes a host name or address and adds the default port. Errors: ErrInvalid.
func HostPort(text, port string) (string, error) {
	text = strings.TrimSpace(text)
	host, given, err := net.SplitHostPort(text)
	if err != nil {
		host, given = strings.Trim(text, "[]"), port
	}
	if _, err := strconv.ParseUint(given, 10, 16); err != nil || strings.Trim(host, ".") == "" || strings.ContainsAny(host, "/ @,") {
		return "", errdefs.Invalidf("host %.80q: expected HOST or HOST:PORT, such as 192.0.2.7", text)
	}
	return net.JoinHostPort(strings.ToLower(strings.TrimSuffix(host, ".")), given), nil
}
