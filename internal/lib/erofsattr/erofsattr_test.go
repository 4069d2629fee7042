package erofsattr

import (
	"maps"
	"strings"
	"testing"
)

func TestOnlyKnownNamesHaveASize(t *testing.T) {
	for name, want := range map[string]int{
		"user.a": 8, "trusted.abcd": 12, "system.posix_acl_access": 8,
		"user.": 0, "com.apple.quarantine": 0, "system.posix_acl_access2": 0, "user.a\x00": 0, "user." + strings.Repeat("a", 251): 0,
	} {
		if got := Size(name, "v"); got != want {
			t.Errorf("%.30q: got %d bytes, want %d", name, got, want)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(Encode(map[string]string{"user.a": "", "security.capability": "\x01\x00\x00\x02", "system.posix_acl_default": "abcde"}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		attrs, ok := Decode(raw)
		if again, still := Decode(Encode(attrs)); ok && (!still || !maps.Equal(again, attrs)) {
			t.Errorf("%q became %q", attrs, again)
		}
	})
}
