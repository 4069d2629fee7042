package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestDestinationsFromFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "list")
	for text, want := range map[string]string{
		"\ufeffa.test\r\nb.test\rc.test":                    "a.test b.test c.test",
		"# the \"list\", a.test\nb.test # c.test\n\nd.test": "b.test d.test",
		"# only a comment":                                  "",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		for value, want := range map[string]string{text: want, "@" + file: want, "@" + file + "-missing": ""} {
			var flags EgressFlags
			c := &cobra.Command{}
			flags.Add(c)
			err := c.Flags().Set("allow-out", value)
			if got := strings.Join(flags.allow, " "); got != want || (err != nil) != (want == "") {
				t.Errorf("%q: %q, error %v; want %q", value, got, err, want)
			}
		}
	}
}

// The operator > of Windows PowerShell writes UTF-16.
func TestDestinationsFromUTF16(t *testing.T) {
	file := filepath.Join(t.TempDir(), "list")
	if err := os.WriteFile(file, []byte("\xff\xfea\x00.\x00b\x00\r\x00\n\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	var flags EgressFlags
	c := &cobra.Command{}
	flags.Add(c)
	if err := c.Flags().Set("allow-out", "@"+file); err != nil || strings.Join(flags.allow, " ") != "a.b" {
		t.Errorf("%q, error %v", flags.allow, err)
	}
}
