package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// createTimeout is the timeout of one create.
const createTimeout = time.Minute

// create creates a sandbox and times it. A memory of 0 uses the template's size and the E2B SDK's route. Canceling ctx does not abort the
// request, so that the caller can still kill the sandbox.
func (b *bench) create(ctx context.Context, memory int64) (client.Sandbox, time.Duration, error) {
	if err := ctx.Err(); err != nil {
		return client.Sandbox{}, 0, err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), createTimeout)
	defer cancel()
	begin := time.Now()
	if memory != 0 {
		s, err := b.Conn.API.CreateSandbox(ctx, client.CreateSandboxRequest{
			Template: b.Template, TimeoutSeconds: 900, Resources: client.Resources{MemoryBytes: memory},
		})
		return s, time.Since(begin), b.Conn.Check(err)
	}
	s, err := b.createAsSDK(ctx, nil)
	return s, time.Since(begin), b.Conn.Check(err)
}

// createAsSDK creates a sandbox with the request that the E2B SDK sends.
func (b *bench) createAsSDK(ctx context.Context, metadata map[string]string) (client.Sandbox, error) {
	request := map[string]any{"templateID": b.Template, "timeout": 900}
	if metadata != nil {
		request["metadata"] = metadata
	}
	body, err := json.Marshal(request)
	if err != nil {
		return client.Sandbox{}, err
	}
	resp, err := b.Conn.Post(ctx, "/v2/sandboxes", string(body))
	if err != nil {
		return client.Sandbox{}, err
	}
	defer func() { _ = resp.Body.Close() }()
	var out struct {
		SandboxID   string `json:"sandboxID"`
		AccessToken string `json:"envdAccessToken"`
	}
	err = json.NewDecoder(resp.Body).Decode(&out)
	return client.Sandbox{ID: out.SandboxID, AccessToken: out.AccessToken}, err
}

// timeCommand runs a command in the sandbox and returns how long that took.
func (b *bench) timeCommand(ctx context.Context, s client.Sandbox, args ...string) (time.Duration, error) {
	g, err := b.Conn.Open(ctx, s, "")
	if err != nil {
		return 0, err
	}
	begin := time.Now()
	err = g.Command(ctx, args[0], args[1:]...)
	return time.Since(begin), err
}

func (b *bench) kill(ctx context.Context, s client.Sandbox) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	err := b.Conn.API.KillSandbox(ctx, s.ID)
	for client.IsConflict(err) && ctx.Err() == nil { // a state transition is in progress
		retry.Wait(ctx, 100*time.Millisecond)
		err = b.Conn.API.KillSandbox(ctx, s.ID)
	}
	if err != nil {
		b.failed.add(fmt.Errorf("kill %s: %w", s.ID, err))
		_, _ = fmt.Fprintf(b.Progress, "kill %s: %v\n", s.ID, err)
	}
}

// waitForPool waits until the number of warm sandboxes is stable. If need is true, it must also be above 0.
func (b *bench) waitForPool(ctx context.Context, need bool) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	last, same := -1, 0
	for {
		nodes, err := b.Conn.API.ListNodes(ctx)
		if err != nil {
			return b.Conn.Check(err)
		}
		warm := 0
		for _, n := range nodes {
			warm += n.Warm
		}
		if same++; warm != last {
			last, same = warm, 0
		}
		if same >= 5 && (warm > 0 || (!need && same >= 20)) {
			return nil
		}
		select {
		case <-ctx.Done():
			if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return ctx.Err()
			}
			return errors.New("no warm sandbox after a minute: is the pool disabled (pool-max 0), or is the host full?")
		case <-tick.C:
		}
	}
}

func ms(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1e6 }
