package config

import (
	"encoding/pem"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCAFilesAsPeopleSaveThem(t *testing.T) {
	site := httptest.NewTLSServer(nil)
	site.Close()
	der := site.Certificate().Raw
	one := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	windows := "\ufeff" + strings.ReplaceAll(one, "\n", "\r\n")
	for name, c := range map[string]struct{ file, want string }{
		"BOM":              {windows, one},
		"BOM in a bundle":  {one + windows, one + one},
		"no final newline": {strings.TrimSpace(one) + one, one + one},
		"UTF-16":           {"\xff\xfe" + strings.Join(strings.Split(one, ""), "\x00") + "\x00", one},
		"DER":              {string(der), one},
		"truncated":        {one + one[:200], ""},
	} {
		path := filepath.Join(t.TempDir(), "ca.crt")
		if err := os.WriteFile(path, []byte(c.file), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg := Config{SandboxCAFile: path, EgressCAFile: path}
		if got, err := cfg.SandboxCA(); got != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: %d bytes, %v; want %d", name, len(got), err, len(c.want))
		}
		if _, err := cfg.EgressRoots(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
