package types

import (
	"strings"
	"testing"
)

func TestCeiling(t *testing.T) {
	c, all := &EgressCeiling{Allow: []string{"*.a.test", "192.0.2.0/25", "203.0.113.7"}}, []string{AllTraffic}
	for _, test := range []struct {
		rules    *EgressRules
		want     string
		admitted bool
	}{
		{nil, "*.a.test 192.0.2.0/25 203.0.113.7", true},
		{NoInternet(), "", true},
		{&EgressRules{Allow: []string{"X.a.test", "*.x.a.test", "192.0.2.7"}, Deny: all}, "X.a.test *.x.a.test 192.0.2.7", true},
		{&EgressRules{Allow: []string{"a.test", "xa.test", "192.0.2.200"}, Deny: all}, "", false},
		{&EgressRules{Allow: []string{"*", "192.0.2.0/24"}, Deny: all}, "*.a.test 192.0.2.0/25", false},
		{&EgressRules{Allow: all, Deny: all}, "*.a.test 192.0.2.0/25 203.0.113.7", false},
		{&EgressRules{Deny: []string{"192.0.2.7"}}, "203.0.113.7", true},
		{&EgressRules{Allow: []string{"x.a.test"}, Deny: all, DNSServers: []string{"198.51.100.53"}}, "x.a.test", false},
		{&EgressRules{Allow: []string{"x.a.test"}, Deny: all, Proxied: true}, "", false},
	} {
		got := c.Narrow(test.rules)
		if strings.Join(got.Allowed(), " ") != test.want || !got.DeniesAll() || c.Narrow(got) != got {
			t.Errorf("%+v becomes %+v, want %q", test.rules, got, test.want)
		}
		if _, err := c.Admit(test.rules, test.rules.HasProxy()); test.admitted != (err == nil) {
			t.Errorf("%+v: %v", test.rules, err)
		}
	}
}
