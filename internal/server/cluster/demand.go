package cluster

import (
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

const (
	// demandWindow is how long a rejected request counts as unmet demand.
	demandWindow = time.Minute
	// maxDemands limits the requests that are counted. Further ones are dropped.
	maxDemands = 10_000
)

// unmetError is the error of a request that another node could serve.
type unmetError struct {
	error
	key  string
	size types.Resources
}

func (e *unmetError) Unwrap() error { return e.error }

// Unmet marks err, the result of a decision, for Demand.Record. It leaves out requests that another node of the same size would not serve.
// Requests with the same key count once, and those without one count each time.
func Unmet(key string, r *scheduler.Request, d *scheduler.Decision, err error) error {
	if err == nil || d.TooLarge || r.Only != "" {
		return err
	}
	return &unmetError{err, key, r.Resources}
}

// Demand tracks the requests that were recently rejected for lack of capacity. The zero value is ready, and is safe for concurrent use.
type Demand struct {
	mu      sync.Mutex
	serial  int
	pruned  time.Time
	pending map[demandKey]demand
}

type demandKey struct {
	name   string
	serial int
}

type demand struct {
	size types.Resources
	at   time.Time
}

// Record counts a request if Unmet has marked its error. It returns err.
func (d *Demand) Record(err error) error {
	e, ok := errors.AsType[*unmetError](err)
	if !ok {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now, key := time.Now(), demandKey{name: e.key}
	if e.key == "" {
		d.serial++
		key.serial = d.serial
	}
	if d.pending == nil {
		d.pending = map[demandKey]demand{}
	}
	if now.Sub(d.pruned) >= time.Second {
		d.prune(now)
	}
	if len(d.pending) < maxDemands {
		d.pending[key] = demand{e.size, now}
	}
	return err
}

func (d *Demand) prune(now time.Time) {
	d.pruned = now
	maps.DeleteFunc(d.pending, func(_ demandKey, r demand) bool { return now.Sub(r.at) >= demandWindow })
}

// Total returns the number and the size of the requests of the last minute.
func (d *Demand) Total(now time.Time) (requests int, size types.Resources) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.prune(now)
	for _, r := range d.pending {
		size = size.Add(r.size)
	}
	return len(d.pending), size
}
