package chaos

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestPlanIsDeterministic(t *testing.T) {
	s := Setup{Total: 10 * time.Minute, Nodes: 3, Slots: 8, Clock: true}
	one := Make(7, s)
	if again := Make(7, s); !reflect.DeepEqual(one, again) { // cmp takes seconds for a plan of this size
		t.Errorf("the same seed produced different plans:\n%s", cmp.Diff(one, again))
	}
	if reflect.DeepEqual(one, Make(8, s)) {
		t.Error("different seeds produced the same plan")
	}
	if len(one) != 30 {
		t.Errorf("%d rounds in %s", len(one), s.Total)
	}
}

// Faults on one host do not overlap, except for drains and clock faults. Every fault ends within its round, and one minute covers nearly
// every kind.
func TestPlanInvariants(t *testing.T) {
	kinds := map[Kind]int{}
	for seed := range uint64(200) {
		for _, r := range Make(seed, Setup{Total: time.Minute, Nodes: 3, Slots: 4, Clock: true}) {
			for i, f := range r.Faults {
				kinds[f.Kind]++
				if f.At < 0 || f.For <= 0 || f.At+f.For > ActiveTime {
					t.Errorf("seed %d: %+v does not end in its round", seed, f)
				}
				if f.Kind == Clock && (f.Step.Abs() < 5*time.Second || f.Step.Abs() > 6*time.Hour) {
					t.Errorf("seed %d: %+v", seed, f)
				}
				if f.Kind == Drain {
					continue
				}
				for _, g := range r.Faults[i+1:] {
					if g.Kind != Drain && (f.Kind == Clock) == (g.Kind == Clock) && g.At < f.At+f.For && touch(f, g) {
						t.Errorf("seed %d: %+v and %+v overlap", seed, f, g)
					}
				}
			}
			for _, ops := range r.Load {
				for i := range ops[1:] {
					if ops[i+1].At < ops[i].At {
						t.Errorf("seed %d: %+v after %+v", seed, ops[i], ops[i+1])
					}
				}
			}
		}
	}
	for _, k := range []Kind{Kill, Power, Reboot, Halt, Freeze, Isolate, Cut, Deaf, Fill, Drain, Clock} {
		if kinds[k] < 150 {
			t.Errorf("only %d faults of kind %s in 200 minutes", kinds[k], k)
		}
	}
}

// Disabling clock faults does not change the rest of the plan.
func TestPlanWithoutClocks(t *testing.T) {
	s := Setup{Total: time.Minute, Nodes: 3, Slots: 12, Clock: true}
	with := Make(3, s)
	s.Clock = false
	for i, r := range with {
		with[i].Faults = slices.DeleteFunc(r.Faults, func(f Fault) bool { return f.Kind == Clock })
	}
	if diff := cmp.Diff(Make(3, s), with); diff != "" {
		t.Errorf("disabling clock faults changed the plan:\n%s", diff)
	}
}

// A minute with three servers has one replacement, which no other fault of that host overlaps.
func TestPlanReplacesAServer(t *testing.T) {
	for seed := range uint64(50) {
		faults := Make(seed, Setup{Total: time.Minute, Nodes: 1, Servers: 3, Slots: 1, Clock: true})[1].Faults
		at := slices.IndexFunc(faults, func(f Fault) bool { return f.Kind == Replace })
		if at < 0 {
			t.Fatalf("seed %d: no replacement", seed)
		}
		for i, f := range faults {
			if i != at && !f.Kind.planned() && touch(f, faults[at]) && f.At+f.For >= faults[at].At {
				t.Errorf("seed %d: %+v overlaps with %+v", seed, f, faults[at])
			}
		}
	}
}

// The plan that `make test-integration` runs covers every kind of fault on every role.
func TestPlanOfCI(t *testing.T) {
	const seed = 5
	role := func(name string) string { return strings.TrimRight(name, "0123456789") }
	have := map[card]bool{}
	for _, r := range Make(seed, Setup{Total: time.Minute, Nodes: 3, Slots: 12, Clock: true}) {
		for _, f := range r.Faults {
			have[card{f.Kind, role(f.Target), role(f.Peer)}] = true
		}
	}
	all := append(deck(), card{Drain, "node", ""}, card{Clock, "node", ""}, card{Clock, "server", ""}, card{Clock, "proxy", ""})
	for _, c := range all {
		if !have[c] {
			t.Errorf("no %+v in a minute of seed %d", c, seed)
		}
	}
}

func touch(f, g Fault) bool {
	for _, a := range []string{f.Target, f.Peer} {
		for _, b := range []string{g.Target, g.Peer} {
			if a == b && a != "" {
				return true
			}
		}
	}
	return false
}
