package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Clients compete for what only one sandbox may have: the last place in a quota, an exclusive volume, and an idempotency key. A create that
// fails is not recorded, because the server may reject one while the outcome of another is unknown.
const (
	// quotaProject has a quota of one sandbox. The other sandboxes are in volumeProject.
	quotaProject, volumeProject = "one-sandbox", "one-volume"
	volumeName                  = "exclusive"
	// onceKey is the metadata key with a sandbox's idempotency key.
	onceKey = "once"
	// hostSelector is followed by a host name, in the metadata key selectorKey.
	selectorKey, hostSelector = "cloister.dev/node-selector", "cloister.dev/hostname="
)

// holder is an acknowledged sandbox of a competing client.
type holder struct {
	id, host string
	// called and created enclose its create. killing and killed enclose its kills; killed is zero unless one was acknowledged.
	called, created, killing, killed time.Time
}

// contention has the results of one round's competing clients.
type contention struct {
	began time.Time

	mu            sync.Mutex
	quota, volume []holder
	// keys has the sandboxes that were seen with each idempotency key.
	keys map[string][]holder
}

// prepareContention creates the projects and the volume.
func (r *Run) prepareContention(ctx context.Context) error {
	api := r.servers.api
	_, quotaErr := api.CreateProject(ctx, client.CreateProjectRequest{Name: quotaProject})
	_, limitErr := api.UpdateProject(ctx, quotaProject, client.UpdateProjectRequest{Quota: client.QuotaUpdate{Sandboxes: new(int64(1))}})
	_, projectErr := api.CreateProject(ctx, client.CreateProjectRequest{Name: volumeProject})
	_, volumeErr := api.WithProject(volumeProject).CreateVolume(ctx, client.CreateVolumeRequest{Name: volumeName})
	return errors.Join(quotaErr, limitErr, projectErr, volumeErr)
}

// contend runs the competing clients until a time.
func (r *Run) contend(ctx context.Context, round int, until time.Time) {
	c := &contention{began: time.Now(), keys: map[string][]holder{}}
	r.servers.contention = c
	var clients sync.WaitGroup
	defer clients.Wait()
	stream := uint64(1 << 32)
	repeat := func(try func(rng *rand.Rand)) {
		stream++
		rng := rand.New(rand.NewPCG(uint64(round), stream)) //nolint:gosec // it must be reproducible
		clients.Go(func() {
			for pause(ctx, between(rng, 200*time.Millisecond, time.Second)) && time.Now().Before(until) {
				try(rng)
			}
		})
	}
	for range clientsPerObject {
		repeat(func(rng *rand.Rand) {
			host := r.nodes[rng.IntN(len(r.nodes))].Name // the selector also keeps a drain from moving the sandbox
			r.hold(ctx, rng, &c.quota, quotaProject, client.CreateSandboxRequest{Metadata: map[string]string{selectorKey: hostSelector + host}})
		})
		repeat(func(rng *rand.Rand) {
			r.hold(ctx, rng, &c.volume, volumeProject, client.CreateSandboxRequest{Volumes: []client.VolumeMount{{Volume: volumeName, Path: "/data"}}})
		})
	}
	repeat(func(rng *rand.Rand) { r.createOnce(ctx, strconv.FormatUint(rng.Uint64(), 36), until) })
}

// hold tries to create a sandbox, keeps it for a moment, and kills it.
func (r *Run) hold(ctx context.Context, rng *rand.Rand, to *[]holder, project string, req client.CreateSandboxRequest) {
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	api, h := r.servers.api.WithProject(project), holder{host: strings.TrimPrefix(req.Metadata[selectorKey], hostSelector), called: time.Now()}
	req.TimeoutSeconds, req.Resources.MemoryBytes = int64(longLife/time.Second), r.user.memory
	s, err := api.CreateSandbox(ctx, req)
	if err != nil {
		return
	}
	h.id, h.created = s.ID, time.Now()
	pause(ctx, between(rng, 200*time.Millisecond, 3*time.Second))
	for h.killing = time.Now(); h.killed.IsZero() && ctx.Err() == nil; {
		if err := api.KillSandbox(ctx, s.ID); err == nil || client.IsNotFound(err) {
			h.killed = time.Now()
		} else {
			pause(ctx, 200*time.Millisecond)
		}
	}
	c := r.servers.contention
	c.mu.Lock()
	defer c.mu.Unlock()
	*to = append(*to, h)
}

// createOnce sends pairs of concurrent creates with one idempotency key until three have succeeded, and then kills the sandbox.
func (r *Run) createOnce(ctx context.Context, key string, until time.Time) {
	c := r.servers.contention
	var seen []holder
	for len(seen) < 3 && time.Now().Before(until) && pause(ctx, 300*time.Millisecond) {
		var pair sync.WaitGroup
		for range clientsPerObject {
			pair.Go(func() {
				called := time.Now()
				if id, err := r.createWithKey(ctx, key); err == nil {
					c.saw(key, holder{id: id, called: called, created: time.Now()})
				}
			})
		}
		pair.Wait()
		seen = c.keys[key] // no other client writes to keys during the round
	}
	if len(seen) > 0 {
		_ = r.servers.api.WithProject(volumeProject).KillSandbox(ctx, seen[0].id) // sweep retries
	}
}

func (c *contention) saw(key string, h holder) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keys[key] = append(c.keys[key], h)
}

// createWithKey returns the ID of the sandbox. The Go client cannot send an idempotency key.
func (r *Run) createWithKey(ctx context.Context, key string) (string, error) {
	body, err := json.Marshal(client.CreateSandboxRequest{
		Metadata: map[string]string{onceKey: key}, TimeoutSeconds: int64(longLife / time.Second), Resources: client.Resources{MemoryBytes: r.user.memory},
	})
	if err != nil {
		return "", err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.servers.url+"/v1/sandboxes", bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Close, req.Header = true, http.Header{"Idempotency-Key": {key}}
	r.servers.api.WithProject(volumeProject).Authorize(req)
	resp, err := (&http.Client{Timeout: bound}).Do(req)
	if err != nil {
		return "", err
	}
	body, err = io.ReadAll(resp.Body)
	if err = errors.Join(err, resp.Body.Close()); err != nil || resp.StatusCode >= http.StatusBadRequest {
		return "", errors.Join(fmt.Errorf("%s: %s", resp.Status, body), err)
	}
	var s client.Sandbox
	err = json.Unmarshal(body, &s)
	return s.ID, err
}

// sweep kills the sandboxes of creates that got no response. It first records those with an idempotency key, which must not be duplicates.
func (r *Run) sweep(ctx context.Context) []Violation {
	if r.servers == nil || r.servers.contention == nil {
		return nil
	}
	for _, project := range []string{quotaProject, volumeProject} {
		api := r.servers.api.WithProject(project)
		for s, err := range api.AllSandboxes(ctx, client.ListSandboxesOptions{}) {
			if key := s.Metadata[onceKey]; key != "" && !types.SandboxState(s.State).Ended() {
				r.servers.contention.saw(key, holder{id: s.ID, called: time.Now(), created: time.Now()})
			}
			if err == nil && !types.SandboxState(s.State).Ended() {
				err = api.KillSandbox(ctx, s.ID)
			}
			if err != nil {
				return []Violation{{Rule: "stuck", ID: s.ID, Text: "clean up project " + project + ": " + err.Error()}}
			}
		}
	}
	return nil
}

// contended returns the histories of the round's competing clients.
func (r *Run) contended(ctx context.Context) []*object {
	c := r.servers.contention
	if c == nil {
		return nil
	}
	out := []*object{
		c.history("quota of sandboxes", c.quota, func(h holder) bool { return r.ledger.IsExcused(h.id) || r.mayBeUncounted(ctx, h) }),
		c.history("volume", c.volume, func(h holder) bool { return r.ledger.IsExcused(h.id) }),
	}
	for _, seen := range c.keys {
		o := &object{kind: "idempotency key", began: c.began}
		for _, h := range seen {
			if !r.ledger.IsExcused(h.id) {
				o.history = append(o.history, c.operation(claim, h.id, h.called, h.created))
			}
		}
		out = append(out, o)
	}
	return out
}

// history returns the history of something that one sandbox has at a time. If early is true for a sandbox, it may have given that up at
// any time after its create.
func (c *contention) history(kind string, all []holder, early func(holder) bool) *object {
	o := &object{kind: kind, began: c.began}
	for _, h := range all {
		if early(h) {
			h.killing = h.created
		}
		o.history = append(o.history, c.operation(add, h.id, h.called, h.created), c.operation(release, h.id, h.killing, h.killed))
	}
	return o
}

// operation returns a successful request for a sandbox. A zero end means that its outcome is unknown.
func (c *contention) operation(v verb, id string, call, end time.Time) porcupine.Operation {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(id)) // it cannot fail
	op := porcupine.Operation{
		Input: request{v, int64(sum.Sum32()) + 1}, Output: response{unknown: end.IsZero()}, Call: int64(call.Sub(c.began)), Return: math.MaxInt64, Metadata: id,
	}
	if !end.IsZero() {
		op.Return = int64(end.Sub(c.began))
	}
	return op
}

// mayBeUncounted reports whether a sandbox was marked lost, or its host had a fault while it ran. A quota is exact only for the nodes that
// report.
func (r *Run) mayBeUncounted(ctx context.Context, h holder) bool {
	lost, err := r.servers.api.WithProject(quotaProject).ListEvents(ctx, client.ListEventsOptions{SandboxID: h.id, Type: "lost"})
	r.mu.Lock()
	defer r.mu.Unlock()
	return err != nil || len(lost) > 0 || slices.ContainsFunc(r.events, func(e event) bool {
		f := e.Fault
		if f == nil || f.Kind.planned() || f.Kind == Clock || f.Target != h.host && f.Peer != h.host || e.What != "end of "+string(f.Kind) {
			return false
		}
		return e.Time.After(h.called) && e.Time.Add(-f.For-late).Before(h.killing)
	})
}
