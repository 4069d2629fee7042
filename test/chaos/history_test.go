package chaos

import (
	"math"
	"testing"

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
