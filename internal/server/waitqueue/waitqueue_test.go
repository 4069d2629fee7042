package waitqueue

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// pool is room for a number of units.
type pool struct {
	*Queue
	t    *testing.T
	free atomic.Int64
}

// use waits for some units and holds them for a while. It returns how long it waited.
func (p *pool) use(project types.Project, units int64, hold time.Duration) time.Duration {
	began := time.Now()
	w, err := p.Enter(Request{Project: project, Try: func(Held) Result {
		if p.free.Load() < units {
			return NoCapacity
		}
		p.free.Add(-units)
		return Done
	}})
	if err != nil {
		p.t.Error(err)
		return 0
	}
	err = w.Wait(p.t.Context())
	if w.Leave(); err == nil {
		time.AfterFunc(hold, func() { p.free.Add(units); p.Notify() })
	}
	return time.Since(began)
}

// crowded returns a pool of 10 units, of which a project with a long queue frees one each second.
func crowded(t *testing.T) (*pool, *sync.WaitGroup) {
	t.Helper()
	p, small := &pool{Queue: New(), t: t}, &sync.WaitGroup{}
	p.free.Store(10)
	for i := range 600 {
		small.Go(func() { p.use("small", 1, time.Duration(min(i+1, 10))*time.Second) })
		synctest.Wait()
	}
	return p, small
}

func TestSmallRequestsDoNotStarveALargeOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, small := crowded(t)
		if waited := p.use("large", 8, time.Second); waited > 12*time.Second {
			t.Errorf("waited %v for 8 units", waited)
		}
		small.Wait()
	})
}

// Alone, the small requests need 10 minutes.
func TestRequestThatNeverFitsDoesNotStopOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, small := crowded(t)
		began := time.Now()
		go p.use("large", 11, 0)
		small.Wait()
		if took := time.Since(began); took > 13*time.Minute {
			t.Errorf("the others took %v", took)
		}
	})
}

func TestProjectsShareTheQueue(t *testing.T) {
	q := New()
	for i, project := range []types.Project{"a", "b"} {
		n := 0
		_, err := q.Enter(Request{Project: project})
		for ; err == nil; n++ {
			_, err = q.Enter(Request{Project: project})
		}
		if want := MaxWaiting / 2 >> i; n != want || !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("project %s: %v after %d places, want %d", project, err, n, want)
		}
	}
}
