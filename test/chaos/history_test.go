package chaos

import (
	"math"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

func TestHistoryCheck(t *testing.T) {
	at := func(call int64, in request, out response) porcupine.Operation {
		op := porcupine.Operation{Input: in, Output: out, Call: call, Return: call + 1}
		if out.unknown {
			op.Return = math.MaxInt64
		}
		return op
	}
	added, unknown := at(0, request{add, 7}, response{}), at(0, request{add, 7}, response{unknown: true})
	read := func(call, value int64) porcupine.Operation {
		return at(call, request{verb: get}, response{value: value})
	}
	for name, tc := range map[string]struct {
		history []porcupine.Operation
		valid   bool
	}{
		"a read after a write":         {[]porcupine.Operation{added, read(2, 7)}, true},
		"a lost write":                 {[]porcupine.Operation{added, read(2, absent)}, false},
		"a name with two owners":       {[]porcupine.Operation{added, at(2, request{add, 8}, response{})}, false},
		"an unknown write lands late":  {[]porcupine.Operation{unknown, read(2, absent), read(4, 7)}, true},
		"an unknown write is reverted": {[]porcupine.Operation{unknown, read(2, 7), read(4, absent)}, false},
	} {
		if err := (&object{history: tc.history}).check(); (err == nil) != tc.valid {
			t.Errorf("%s: %v; want valid = %t", name, err, tc.valid)
		}
	}
}

func TestContentionCheck(t *testing.T) {
	c := &contention{began: time.Unix(0, 0)}
	held := func(id string, from, to int64) holder {
		return holder{id: id, called: time.Unix(from, 0), created: time.Unix(from+1, 0), killing: time.Unix(to, 0), killed: time.Unix(to+1, 0)}
	}
	unanswered := held("a", 1, 3)
	unanswered.killed = time.Time{}
	for name, tc := range map[string]struct {
		holders []holder
		valid   bool
	}{
		"one after the other":           {[]holder{held("a", 1, 5), held("b", 7, 9)}, true},
		"during the kill":               {[]holder{held("a", 1, 5), held("b", 5, 9)}, true},
		"two at once":                   {[]holder{held("a", 1, 9), held("b", 3, 12)}, false},
		"the first was lost":            {[]holder{held("lost", 1, 9), held("b", 3, 12)}, true},
		"after a kill with no response": {[]holder{unanswered, held("b", 7, 9)}, true},
	} {
		if err := c.history("volume", tc.holders, func(h holder) bool { return h.id == "lost" }).check(); (err == nil) != tc.valid {
			t.Errorf("%s: %v; want valid = %t", name, err, tc.valid)
		}
	}
	for second, valid := range map[string]bool{"a": true, "b": false} {
		o := &object{history: []porcupine.Operation{c.operation(claim, "a", time.Unix(1, 0), time.Unix(3, 0)), c.operation(claim, second, time.Unix(2, 0), time.Unix(4, 0))}}
		if err := o.check(); (err == nil) != valid {
			t.Errorf("one idempotency key returned a and %s: %v", second, err)
		}
	}
}
