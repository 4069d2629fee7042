package activity

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

// FuzzParse checks that whatever a node or a guest sends stays within the limits, and can be stored.
func FuzzParse(f *testing.F) {
	f.Add(`{"cpu":-5,"waited":9223372036854775807,"killed":["a","a","b\n"],"commands":{"total":-1,"latest":[{"exit_code":999,"started_at":"0001-01-01T00:00:00Z"}]}}`)
	f.Add(`{"commands":{"latest":[` + strings.Repeat(`{"text":"`+strings.Repeat("<é", MaxText)+`"},`, 2*MaxCommands) + `{}]}}`)
	f.Fuzz(func(t *testing.T, text string) {
		a, err := Parse([]byte(text))
		if err != nil {
			return
		}
		if a.Add(&a.Usage); a.CPU < 0 || a.Waited < 0 || a.OOMKills < 0 || len(a.Killed) > MaxNames || len(a.Destinations) > MaxNames {
			t.Errorf("usage beyond its limits: %+v", a.Usage)
		}
		if a.Commands == nil {
			return
		}
		encoded, err := json.Marshal(a.Commands)
		if err != nil || len(encoded) > MaxLogBytes || len(a.Commands.Latest) > MaxCommands || a.Commands.Total < 0 {
			t.Errorf("%d commands of %d in %d bytes, %v", len(a.Commands.Latest), a.Commands.Total, len(encoded), err)
		}
		for _, c := range a.Commands.Latest {
			if len(c.Text) > MaxText || !utf8.ValidString(c.Text) || strings.ContainsFunc(c.Text, unicode.IsControl) || c.Duration < 0 {
				t.Errorf("command beyond its limits: %+v", c)
			}
		}
	})
}
