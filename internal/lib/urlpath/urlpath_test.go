package urlpath

import (
	"net/url"
	"testing"
)

// FuzzEscaped checks that the result names the same path, and that net/url sends it unchanged.
func FuzzEscaped(f *testing.F) {
	for _, target := range []string{"/", "/a%2Fb|c", "/%25|%252F", "//é%2f", "/[a]%2F^", "/%41*"} {
		f.Add(target)
	}
	f.Fuzz(func(t *testing.T, target string) {
		u, err := url.ParseRequestURI(target)
		if err != nil {
			return
		}
		got := Escaped(u)
		if sent := (&url.URL{Path: u.Path, RawPath: got}).EscapedPath(); sent != got {
			t.Errorf("%q: got %q, which net/url sends as %q", target, got, sent)
		}
	})
}
