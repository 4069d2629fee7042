package types

import (
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestEgressRulesAreValidated(t *testing.T) {
	all := []string{AllTraffic}
	for _, c := range []struct {
		allow, deny []string
		want        string // part of the error
	}{
		{allow: []string{"192.0.2.7", "10.0.0.0/8", "192.0.2.7/24", "2001:db8::/32", AllTraffic}},
		{allow: []string{"*", "*.com", "A.test.", "_service.a-b.test", "localhost"}, deny: all},
		{allow: []string{"a.test"}, want: "add 0.0.0.0/0"},
		{allow: []string{"a.test"}, deny: []string{"192.0.2.0/24"}, want: "add 0.0.0.0/0"},
		{deny: []string{"a.test"}, want: "invalid denied CIDR a.test"},
		{deny: []string{"0.0.0.0"}, want: "invalid denied CIDR"},
		{deny: []string{"0.0.0.0/1"}, want: "invalid denied CIDR"},
		{deny: []string{"::/0"}, want: "invalid denied CIDR"},
		{deny: []string{"::ffff:192.0.2.7"}, want: "invalid denied CIDR"},
		{deny: []string{"192.0.2.7/33"}, want: "invalid denied CIDR"},
		{deny: []string{""}, want: "invalid denied CIDR"},
		{deny: slices.Repeat([]string{"192.0.2.7"}, MaxEgressRules+1), want: "the limits are"},
		{allow: slices.Repeat([]string{strings.Repeat("a", 60)}, 5000), deny: all, want: "the limits are"},
	} {
		_, err := NewEgressRules(c.allow, c.deny, true)
		if c.want == "" && err != nil || c.want != "" && (!errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("allow %.60q, deny %.60q: %v, want %q", strings.Join(c.allow, " "), strings.Join(c.deny, " "), err, c.want)
		}
	}
	for _, entry := range []string{
		"", ".", "0.0.0.0", "192.0.2.300", "a..test", "*a.test", "a.*.test", "*.*.test", "*.", "a.test:443", "https://a.test", "bücher.test", "\u212a.test", strings.Repeat("a", 64),
	} {
		if _, err := NewEgressRules([]string{entry}, all, true); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("allow %q: %v, want ErrInvalid", entry, err)
		}
	}
}

func TestNoInternetDeniesAllTraffic(t *testing.T) {
	if r, err := NewEgressRules(nil, nil, false); r != nil || err != nil {
		t.Errorf("without lists: %+v, %v; want no rules", r, err)
	}
	r, err := NewEgressRules([]string{"a.test"}, []string{"192.0.2.7"}, false)
	if err != nil || !slices.Equal(r.Deny, []string{"192.0.2.7", AllTraffic}) || (&Sandbox{Egress: r}).HasInternet() {
		t.Errorf("%+v, %v", r, err)
	}
}

// FuzzParseHostName checks that an accepted name has only one reading.
func FuzzParseHostName(f *testing.F) {
	for _, seed := range []string{"a.test", "A.Test.", "a.test..", "a.test\x00.b", "192.0.2.7", "[::1]", `a\.b.test`, "\u212a.test", "a.test:80"} {
		f.Add(seed)
	}
	plain := regexp.MustCompile(`\A([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}\z`)
	f.Fuzz(func(t *testing.T, text string) {
		name, ok := ParseHostName(text)
		if !ok {
			return
		}
		_, notAddress := netip.ParseAddr(name)
		if again, _ := ParseHostName(name); again != name || !plain.MatchString(name) || notAddress == nil || len(name) != len(strings.TrimSuffix(text, ".")) {
			t.Errorf("%q is accepted as %q", text, name)
		}
	})
}
