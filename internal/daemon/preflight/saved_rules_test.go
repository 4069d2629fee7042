package preflight

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSavedTables(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"main.conf": "# table inet cloister_abc123 {\ntable inet cloister_firewall {\n}\ninclude \"*.nft\"\n",
		"loop.nft":  `include "` + dir + `/main.conf"`,
		"saved.nft": "table inet cloister_abc123 {\n}\ntable inet cloister-interlock-abc123-K7QX2MZP { # progname cloister\n\tflags owner\n}\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got := findSavedTables(dir, dir+"/missing.conf", dir+"/main.conf")
	if len(got) != 1 || !strings.Contains(got[0].Detail, "saved.nft") || !strings.HasSuffix(got[0].Remedy, ": cloister_abc123, cloister-interlock-abc123-K7QX2MZP") {
		t.Errorf("got %+v, want the two tables of saved.nft", got)
	}
}
