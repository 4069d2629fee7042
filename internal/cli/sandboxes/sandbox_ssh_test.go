package sandboxes

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

func FuzzParseForward(f *testing.F) {
	for _, text := range []string{"80", "8080:80", "0:80", "0", "80:", "1:2:3", "65536", "1:49983"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := parseForward(text)
		if err != nil {
			return
		}
		if again, err := parseForward(fmt.Sprintf("%d:%d", got.Local, got.Remote)); err != nil || again != got || got.Remote == 0 || got.Remote == 49983 {
			t.Errorf("%q was accepted as %+v", text, got)
		}
	})
}

func FuzzParseDestination(f *testing.F) {
	for _, text := range []string{"abc", "root@abc.cloister", "_default@abc", "a@b@abc", "@", "-oX", "a;b.cloister", "'root@abc.cloister'", "'"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		user, id, err := parseDestination(text)
		if err == nil && (!plainWord.MatchString(id) || strings.ContainsAny(id, "-.") || user == sshDefaultUser || !strings.Contains(text, user)) {
			t.Errorf("%q was accepted as user %q of %q", text, user, id)
		}
	})
}

func TestQuoteWord(t *testing.T) {
	for _, word := range []string{"/usr/bin/cloister", "", "a b", `it's "$HOME" \`, "`id`;*", `\'`} {
		if out, err := exec.Command("sh", "-c", "printf %s, "+quoteWord(word)+" end").Output(); err != nil || string(out) != word+",end," {
			t.Errorf("%q became %q, %v", word, out, err)
		}
	}
}

// ssh puts names from elsewhere in the place of these tokens, and a shell would expand them inside double quotes.
func TestTokensGetSingleQuotes(t *testing.T) {
	if got := quoteWord("%r@%h"); got != "'%r@%h'" {
		t.Errorf("got %s", got)
	}
}
