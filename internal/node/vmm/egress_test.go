package vmm_test

import (
	"reflect"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func TestOutboundRules(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	vm := putGuest(t, ms, "ruled")
	for i, rules := range []*types.EgressRules{types.NoInternet(), nil, {Deny: []string{"192.0.2.7"}}} {
		vm.Egress = rules
		if _, err := ms.Put(t.Context(), wire.VMFromWire(vm.Node, wire.VMToWire(&vm)), nil); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			do(t, ms, vm.ID, types.VMStart, 0)
		}
		if p := h.policy.Load(); !reflect.DeepEqual(p.Rules, rules) || p.AllowInternet != (rules == nil) {
			t.Errorf("policy %+v, want the rules %+v", p, rules)
		}
	}
}
