package guest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAddMirror(t *testing.T) {
	const added = `"registry-mirrors":["http://127.0.0.77:49981"]`
	for before, want := range map[string]string{
		`{}`:                         `{` + added + `}`,
		`{"mtu":1400,"z":{"b":1e3}}`: `{"mtu":1400,` + added + `,"z":{"b":1e3}}`,
		`{"registry-mirrors":[]}`:    `{"registry-mirrors":[]}`,
		`{` + added + `}`:            `{` + added + `}`,
		`{"broken"`:                  `{"broken"`,
		`null`:                       `null`,
	} {
		path := filepath.Join(t.TempDir(), "daemon.json")
		must(t, os.WriteFile(path, []byte(before), 0o600))
		changed, _ := addMirror(path)
		after, err := os.ReadFile(path)
		must(t, err)
		if got := strings.Join(strings.Fields(string(after)), ""); got != want || changed != (before != want) {
			t.Errorf("%s: got %s and changed %t, want %s", before, got, changed, want)
		}
	}
	if changed, err := addMirror(filepath.Join(t.TempDir(), "missing")); changed || err != nil {
		t.Errorf("without a file: changed %t, %v", changed, err)
	}
}
