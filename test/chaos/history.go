package chaos

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cloister-dev/cloister/client"
)

const (
	// clientsPerObject is the number of clients that use one record concurrently.
	clientsPerObject = 2
	// checkTimeout limits the search for a linearization.
	checkTimeout = 30 * time.Second
	// absent is the value of a record that does not exist.
	absent = 0
)

// request is an operation on a record whose value is a number.
type request struct {
	verb  verb
	value int64
}

type verb string

// The verbs. add fails if the record exists. set and remove fail if it does not. release removes the record if it has the request's
// value. claim is an add that also succeeds if the record has that value.
const (
	add     verb = "add"
	set     verb = "set"
	remove  verb = "remove"
	get     verb = "get"
	release verb = "release"
	claim   verb = "claim"
)

// response is the outcome of a request. If it is unknown, the request may take effect at any later time, or never.
type response struct {
	unknown, failed bool
	value           int64
}

// apply returns the response of a correct server to a request, and the record's next value.
func apply(value int64, in request) (response, int64) {
	switch {
	case in.verb == get:
		return response{value: value}, value
	case in.verb == release:
		return response{}, pick(value == in.value, absent, value)
	case in.verb == claim:
		return response{failed: value != absent && value != in.value}, in.value
	case (in.verb == add) != (value == absent):
		return response{failed: true}, value
	}
	return response{}, in.value
}

// object is a record of the API, with the history of the requests for it.
type object struct {
	kind    string
	initial int64
	// verbs are those that clients choose from. send sends a request, and returns the value for a get.
	verbs []verb
	send  func(ctx context.Context, in request) (int64, error)
	began time.Time

	mu      sync.Mutex
	history []porcupine.Operation
}

// call sends a request and records it. It reports whether the outcome is known.
func (o *object) call(ctx context.Context, clientID int, in request) bool {
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	op := porcupine.Operation{ClientId: clientID, Input: in, Call: int64(time.Since(o.began))}
	value, err := o.send(ctx, in)
	op.Return = int64(time.Since(o.began))
	switch {
	case err == nil:
		op.Output = response{value: value}
	case in.verb == add && client.IsConflict(err), in.verb != add && client.IsNotFound(err):
		op.Output = response{failed: in.verb != get}
	case in.verb == get:
		return false
	default:
		op.Output, op.Return = response{unknown: true}, math.MaxInt64
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.history = append(o.history, op)
	return op.Return != math.MaxInt64
}

// check returns an error with the history unless it is linearizable.
func (o *object) check() error {
	model := porcupine.Model{
		Init: func() any { return o.initial },
		Step: func(state, in, out any) (bool, any) {
			want, next := apply(state.(int64), in.(request))   //nolint:errcheck,forcetypeassert // the types that call records
			return out.(response).unknown || out == want, next //nolint:errcheck,forcetypeassert // likewise
		},
	}
	result := porcupine.CheckOperationsTimeout(model, o.history, checkTimeout)
	if result == porcupine.Ok {
		return nil
	}
	var lines strings.Builder
	for _, op := range o.history {
		fmt.Fprintf(&lines, "\n%s to %s: %+v: %+v %v", time.Duration(op.Call), time.Duration(op.Return), op.Input, op.Output, cmp.Or[any](op.Metadata, ""))
	}
	return fmt.Errorf("the check of a %s that began at %s has the result %s:%s", o.kind, o.began.Format(time.RFC3339Nano), result, &lines)
}

// use sends random requests until a time. Every written value is unique.
func (o *object) use(ctx context.Context, clientID int, rng *rand.Rand, until time.Time) {
	for n := int64(1); time.Now().Before(until) && pause(ctx, between(rng, 20*time.Millisecond, 300*time.Millisecond)); n++ {
		in := request{verb: o.verbs[rng.IntN(len(o.verbs))]}
		if in.verb == add || in.verb == set {
			in.value = n*clientsPerObject + int64(clientID)
		}
		if !o.call(ctx, clientID, in) {
			pause(ctx, time.Second) // each unknown outcome multiplies the work of the check
		}
	}
}

// record runs concurrent clients on new records until a time. Their requests go to all servers in turn.
func (s *servers) record(ctx context.Context, round int, until time.Time) {
	name := "round-" + strconv.Itoa(round)
	s.objects = []*object{s.projectName(name + "-name"), s.projectQuota(ctx, name+"-quota"), s.keyRevocation(ctx, name)}
	var clients sync.WaitGroup
	defer clients.Wait()
	for i, o := range s.objects {
		o.began = time.Now()
		for id := range clientsPerObject {
			rng := rand.New(rand.NewPCG(uint64(round), uint64(i*clientsPerObject+id))) //nolint:gosec // it must be reproducible
			clients.Go(func() { o.use(ctx, id, rng, until) })
		}
	}
}

// projectName is a name that clients compete for. Its value is the description that the project was created with.
func (s *servers) projectName(name string) *object {
	return &object{kind: "name", verbs: []verb{add, remove, get, get}, send: func(ctx context.Context, in request) (int64, error) {
		switch in.verb { //nolint:exhaustive // the rest is get
		case add:
			_, err := s.api.CreateProject(ctx, client.CreateProjectRequest{Name: name, Description: strconv.FormatInt(in.value, 10)})
			return 0, err
		case remove:
			return 0, s.api.DeleteProject(ctx, name)
		}
		p, err := s.api.GetProject(ctx, name)
		if err != nil {
			return 0, err
		}
		return strconv.ParseInt(p.Description, 10, 64)
	}}
}

// projectQuota is a field that clients overwrite.
func (s *servers) projectQuota(ctx context.Context, name string) *object {
	const initial = 1
	send := func(ctx context.Context, in request) (int64, error) {
		if in.verb == set {
			_, err := s.api.UpdateProject(ctx, name, client.UpdateProjectRequest{Quota: client.QuotaUpdate{Sandboxes: new(in.value - initial)}})
			return 0, err
		}
		p, err := s.api.GetProject(ctx, name)
		if err != nil || p.Quota == nil {
			return initial, err
		}
		return p.Quota.Sandboxes + initial, nil
	}
	for {
		_, err := s.api.CreateProject(ctx, client.CreateProjectRequest{Name: name})
		if err == nil || client.IsConflict(err) || !pause(ctx, time.Second) {
			return &object{kind: "quota", initial: initial, verbs: []verb{set, get}, send: send}
		}
	}
}

// keyRevocation is a key that clients authenticate with, until one of them revokes it.
func (s *servers) keyRevocation(ctx context.Context, name string) *object {
	key, err := s.api.CreateKey(ctx, client.CreateKeyRequest{Name: name})
	for n := 0; err != nil && pause(ctx, time.Second); n++ {
		key, err = s.api.CreateKey(ctx, client.CreateKeyRequest{Name: name + "-" + strconv.Itoa(n)})
	}
	verbs := append(slices.Repeat([]verb{get}, 50), remove)
	return &object{kind: "key", initial: 1, verbs: verbs, send: func(ctx context.Context, in request) (int64, error) {
		if in.verb == remove {
			return 0, s.api.RevokeKey(ctx, key.ID)
		}
		holder := client.New(s.url, key.Secret)
		defer holder.Close()
		_, err := holder.Whoami(ctx)
		if client.IsUnauthorized(err) {
			return absent, nil
		}
		return 1, err
	}}
}
