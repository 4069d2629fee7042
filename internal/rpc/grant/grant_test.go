package grant

import (
	"strings"
	"testing"
)

func FuzzAllows(f *testing.F) {
	key := KeyOf([]byte("secret"), "source")
	valid := key.Sign("target", Guest("box", 1))
	for _, text := range []string{"", ",", valid, valid[1:], key.Sign("target", Sentries, Guest("box", 1)), key.Sign("target", Guest("box", 2)), Key(nil).Sign("target", Sentries)} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got := key.Allows(text, "target", Guest("box", 1)); got != strings.Contains(","+text+",", ","+valid+",") {
			t.Errorf("%q: got %t", text, got)
		}
		if Key(nil).Allows(text, "target", Sentries) {
			t.Errorf("%q is valid without a key", text)
		}
	})
}
