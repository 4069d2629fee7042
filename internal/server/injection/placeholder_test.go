package injection

import (
	"strings"
	"testing"
)

// FuzzExpand checks that expand changes nothing but placeholders, and leaves none.
func FuzzExpand(f *testing.F) {
	for _, seed := range []string{"Bearer ${e2b.secrets.A}", "${e2b.identity.tokens.a}${b}", "${e2b.secrets.${e2b.secrets.a}}", "${e2b.secrets.a"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value string) {
		calls := 0
		got, err := expand(value, func(p placeholder) (string, error) {
			if calls++; p.secret != "" {
				return "${e2b.secrets." + p.secret + "}", nil
			}
			return "${e2b.identity.tokens." + p.token + "}", nil
		})
		if err == nil && (!strings.EqualFold(got, value) || calls != strings.Count(value, placeholderStart)) {
			t.Errorf("%q became %q with %d placeholders", value, got, calls)
		}
	})
}
