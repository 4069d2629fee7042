package agent

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// TestConcurrentOperations has several clients pause, resume, snapshot, roll back, kill and extend the same sandboxes concurrently.
func TestConcurrentOperations(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 2
		m.host.SetLatency(3 * time.Millisecond)
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error {
			time.Sleep(2 * time.Millisecond) //nolint:forbidigo // the bubble's clock
			return nil
		})
		n := m.boot()
		var ids []types.SandboxID
		for i := range 6 {
			id := n.create(func(r *agentv1.CreateRequest) { r.Timeout, r.AutoPause = durationpb.New(50*time.Millisecond), i%2 == 0 })
			m.put(id, string(id), string(id))
			_, err := n.save(id, "of-"+string(id), kindMemory)
			m.check(err)
			ids = append(ids, id)
		}
		var wg sync.WaitGroup
		for c := range 8 {
			rng := rand.New(rand.NewPCG(1, uint64(c)))
			wg.Go(func() {
				for i := range 40 {
					id := ids[rng.IntN(len(ids))]
					var err error
					switch rng.IntN(12) {
					case 0, 1, 2:
						err = n.pauseIt(id, kindMemory)
					case 3, 4, 5, 6:
						_, err = n.resumeIt(id, func(r *agentv1.ResumeRequest) { r.Timeout = durationpb.New(20 * time.Millisecond) })
					case 7:
						_, err = n.save(id, fmt.Sprintf("s-%d-%d", c, i), kindMemory)
					case 8:
						err = n.rewind(id, "of-"+string(id))
					case 9:
						_, err = n.SetTimeout(t.Context(), &agentv1.SetTimeoutRequest{Id: string(id), Timeout: durationpb.New(30 * time.Millisecond)})
					case 10:
						if i > 30 && id != ids[0] {
							err = n.kill(id)
						}
					case 11:
						n.create()
					}
					for _, bad := range []error{errdefs.ErrUnavailable, errdefs.ErrExhausted, errdefs.ErrUnsupported, context.DeadlineExceeded} {
						if errors.Is(err, bad) && !strings.Contains(err.Error(), "is being stopped") {
							t.Errorf("client %d, call %d: %v", c, i, err)
						}
					}
				}
			})
		}
		wg.Wait()
		advanceClock(time.Minute)
		n.verify()
		for _, id := range ids {
			switch state := n.state(id); state {
			case "paused", "paused: timeout":
				_, err := n.resumeIt(id)
				m.check(err)
				if got := m.guestContents(id); got != string(id)+"/"+string(id) {
					t.Errorf("sandbox %s contains %s", id, got)
				}
			case "deleted: killed", "deleted: timeout":
			default:
				t.Errorf("state: %s", state)
			}
		}
		n.verify()
	})
}

func TestErrorNamesTheOperationInFlight(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id, proceed := n.create(), make(chan struct{})
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { <-proceed; return nil })
		var saves sync.WaitGroup
		saves.Go(func() { _, err := n.save(id, "snap-1", kindMemory); m.check(err) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(m.t.Context(), time.Second)
		defer cancel()
		if _, err := n.Pause(ctx, &agentv1.PauseRequest{Id: string(id)}); err == nil || !strings.Contains(err.Error(), "is busy with a snapshot") {
			m.t.Errorf("pause during a snapshot: %v", err)
		}
		close(proceed)
		saves.Wait()
	})
}
