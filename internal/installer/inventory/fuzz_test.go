package inventory

import (
	"errors"
	"strings"
	"testing"
)

// positionedErrors returns the errors joined in err, each of which must have a position.
func positionedErrors(t *testing.T, err error) []*Error {
	t.Helper()
	if one, ok := errors.AsType[*Error](err); ok && one == err { //nolint:errorlint // the error itself, not one within
		return []*Error{one}
	}
	many, ok := err.(interface{ Unwrap() []error })
	if !ok {
		t.Fatalf("error without a position: %v", err)
	}
	var out []*Error
	for _, e := range many.Unwrap() {
		out = append(out, positionedErrors(t, e)...)
	}
	return out
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		plainFile, "[server]\nn[01:10:2]:22 a=b", "[a:children]\nb\n[b:children]\na", "[server:vars]\nx = 'y' # z", "[x]\n[2001:db8::1]:5 ip=::1",
		"all:\n  children:\n    server:\n      hosts: {a: {ip: 192.0.2.1}}", "a: &a\n  children: {b: *a}", "server: {hosts: {<<: [1], a[1:3]: }}", "\xff\xfea\x00",
	} {
		f.Add([]byte(seed), false, "local_volume_enabled: true")
		f.Add([]byte(seed), true, "kube_pods_subnet: 10.1.0.0/16")
	}
	f.Fuzz(func(t *testing.T, raw []byte, asYAML bool, vars string) {
		name := "h.ini"
		if asYAML {
			name = "h.yml"
		}
		v, err := Parse(Source{name, raw}, Source{"vars.yml", []byte(vars)})
		if err != nil {
			for _, e := range positionedErrors(t, err) {
				if e.At.File == "" || e.At.Line < 1 || e.At.Column < 1 || e.Text == "" {
					t.Errorf("error without a position or text: %+v", e)
				}
			}
			return
		}
		servers, names := 0, make(map[string]bool)
		for _, m := range v.Hosts {
			if m.Server && m.First {
				servers++
			}
			if names[m.Name] || strings.ToLower(m.Name) != m.Name || !m.Server && !m.Node && !m.Proxy || m.Port < 1 {
				t.Errorf("%+v", m)
			}
			names[m.Name] = true
		}
		if servers != 1 {
			t.Errorf("%d servers", servers)
		}
	})
}
